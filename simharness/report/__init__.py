"""Explains a failure to the user, as text and as an HTML page.

Start with `artefacts.py`, which writes the folder of a failure. `story/` works out what led to the failure.
`report_text.py` lays that out for the terminal, and `html/` for the browser.
"""
