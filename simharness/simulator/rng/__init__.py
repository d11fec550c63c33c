"""Seeded random streams, the only source of randomness in a run (§7.2). Start with `streams.py`."""
