"""The host kind `program`: Python code that runs with a patched standard library.

Start with `kind.py` and `host.py`, which run in the engine's process. The patches are in `guest/`.
"""
