"""The code that runs inside a Python command that starts warm: its template, and what reports to the tracer.

It reuses the modules of `processes/guest` that need no stand-ins. A process that starts by `exec` gets it from `site_hook.py`.
"""
