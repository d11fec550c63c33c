"""One example of a search: a run that advances step by step while faults are added. Start with `simulation.py`."""
