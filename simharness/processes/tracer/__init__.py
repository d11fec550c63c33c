"""Run any Linux executable as a peer, under `ptrace` (docs/reference/executables.md).

The engine talks to one *tracer* process. The tracer holds a *machine* for each peer, with the state
that the peer's kernel would have. The traced processes on a machine are its *guests*. The engine
runs one machine at a time, for a *turn*, and only one thread of that machine runs at a time. The
tracer emulates clocks, randomness, ids and the network; the real kernel does the rest.

To follow a turn, read `tracer.py`, `machine.py`, `scheduler.py` and then `calls/`.
"""
