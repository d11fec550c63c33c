"""Runs inside the test peer. Start with `runner.py`, which calls the test function with a `World`."""
