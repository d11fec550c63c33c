"""Code that runs inside a peer's Python process and detects errors, stalls, deadlocks and events.

Two runtimes share this package. In a `program`, stand-ins (Python replacements for sockets, clocks
and threads) do the simulation. In an `executable`, the tracer intercepts real system calls.
A module here must work in both, so it imports neither `program/` nor `tracer/`.
"""
