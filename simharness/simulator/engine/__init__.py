"""The discrete-event loop, which knows no particular host kind or system (§4). Start with `engine.py`."""
