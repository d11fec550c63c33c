"""Run any Linux executable as a peer, under `ptrace` (docs/reference/executables.md).

The engine talks to one *tracer* process. The tracer holds a *machine* for each peer, with the state
that the peer's kernel would have. The traced processes on a machine are its *guests*. The engine
runs one machine at a time, for a *turn*, and only one thread of that machine runs at a time. The
tracer emulates clocks, randomness, ids and the network; the real kernel does the rest.

Each of these layers imports only the layers below it. To follow a turn, read them from the top:

- `tracer.py` answers the engine, and `turns.py` orders the steps of a turn.
- `dispatcher.py` runs the threads, and passes each system call to its handler.
- `calls/` has the handlers, which receive the machine and the calling thread.
- `machine.py` joins the parts of the state, such as `processes.py` and `file_system.py`.
- `threads.py` has the threads and their scheduler, on top of `ptrace.py`.
"""
