"""Runs inside a program, and replaces the functions that wait, read the time or use the network. Start with `program.py`."""
