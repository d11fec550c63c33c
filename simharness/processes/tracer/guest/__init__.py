"""Code that runs inside a peer's Python processes, and reports to the tracer.

It adds what system calls do not reveal: log records, unhandled errors, deadlocks, coverage, and
stalls at source lines. A process either inherits this code from the template that it was forked
from (`template.py`), or loads it after `exec` (`shared/site_hook.py`). Start with `process.py`.

Only code that needs the tracer lives here; what a program needs too belongs in `processes/guest/`.
Most system calls made here take virtual time, so adding or removing a call can change a run.
"""
