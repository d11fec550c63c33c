"""Context variables through which a front end or a search configures the processes inside a run.

They cover snapshots, recordings, debuggers, code coverage and progress. Arguments would have to pass through the
engine, which needs none of them. Start with `progress.py`, the simplest.
"""
