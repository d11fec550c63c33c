"""Checkers for the invariants of data-parallel training. They see only the trace records of a run."""
