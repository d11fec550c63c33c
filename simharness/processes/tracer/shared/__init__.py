"""Code that the tracer shares with the engine's process or with its guests. Start with `protocol.py`."""
