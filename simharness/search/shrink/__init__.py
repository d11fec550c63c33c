"""Minimises a failing scenario. Start with `shrinker.py`; `passes.py` has the simplifications that it tries."""
