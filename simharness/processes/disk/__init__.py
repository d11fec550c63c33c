"""Applies disk faults and power loss to the real directory of a peer. Start with `disk_calls.py`."""
