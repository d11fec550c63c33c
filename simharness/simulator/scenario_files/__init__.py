"""Reads, validates and writes scenarios as TOML (§8). Start with `loader.py`."""
