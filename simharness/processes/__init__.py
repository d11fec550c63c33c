"""Runs unmodified software as peers: real processes on a simulated network and a virtual clock.

There are two runtimes. `program/` runs Python code with a patched standard library. `executable/` runs any Linux
program under the `tracer/`. Start with `host/`, which connects both runtimes to the engine.

Code in a folder named `guest/` runs inside a peer's process. Code in a folder named `shared/` is used on both sides.
"""
