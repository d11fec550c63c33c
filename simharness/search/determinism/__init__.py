"""Finds code under test that makes two runs of one scenario differ. Start with `process_comparison.py`."""
