"""Runs any Linux executable as a peer, under `ptrace` (docs/reference/executables.md).

The engine talks to one tracer process, which holds all machines. Only one thread of one machine runs at a time. The tracer
emulates clocks, randomness, ids and the network; the real kernel does the rest. A *guest* is a traced process.
"""
