"""Runs inside the test peer of `pytest --simulate`, where a second pytest session runs the test."""
