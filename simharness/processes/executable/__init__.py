"""The host kind `executable`, on the engine's side: it sends each turn to the tracer. Start with `kind.py`."""
