"""Finds bugs without an assertion: what concurrent or faulted requests leave behind must also be possible without them."""
