"""Freeze the machines of a run, so that many later runs can continue from the same state.

This code runs in the tracer, the process that controls the programs under test (the *guests*) with
ptrace. A *snapshot* stops each guest process for good and keeps it as an *original*. A *branch* is
a fork of the tracer that forks a *copy* of each original and runs the copies.

`fork` duplicates private memory, but it drops other threads and shares open files and shared
memory. Most of this package saves and rebuilds that state. If some state cannot be reproduced
exactly, the snapshot is refused with `CannotCopyError`.

Start reading at `frozen_machines.py`.
"""
