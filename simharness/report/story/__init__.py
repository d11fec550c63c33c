"""Selects and describes the events that led to a failure. Start with `run_report.py`, then `run_story.py`."""
