"""Code that runs inside a rank, beside the user's script. Start with `probe.py`."""
