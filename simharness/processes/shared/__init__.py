"""Messages and utilities that both the engine and the process of a peer use. Start with `process_protocol.py`."""
