"""Finds the host kinds, assertions and commands that systems provide. Start with `plugin.py`."""
