"""What service tests and `--simulate` add to the pytest plugin of the core. Start with `plugin.py`."""
