"""The test peer's side of a consistency check: it sends requests and reads the state. Start with `block.py`."""
