"""The contract between the engine and the code of a peer, and base classes for it. Start with `host.py`."""
