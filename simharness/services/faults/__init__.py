"""Chooses the faults of a service test from a run without faults, the baseline. Start with `planner.py`."""
