"""Renders runs and searches as self-contained HTML pages. Start with `run_page.py`."""
