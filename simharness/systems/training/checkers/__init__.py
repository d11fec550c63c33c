"""The invariants of data-parallel training, judged from the records of a run."""
