"""Keeps a peer's process from changing the real machine. Start with `write_access.py`."""
