"""Measures what a search has tested, so that a Pass can state its limits. Start with `vacuity.py`."""
