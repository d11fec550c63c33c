"""Describes the services that a test runs. Start with `definitions.py`; `presets.py` has common servers."""
