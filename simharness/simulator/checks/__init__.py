"""Evaluates assertions, during a run or from its bundle (§10). Start with `checker.py`."""
