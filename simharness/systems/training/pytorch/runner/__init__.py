"""Runs the ranks of a job as real processes, and crashes them at exact points. Start with `runs.py`."""
