"""Parse the protocols that services speak into requests and replies. Start with `exchange.py`."""
