"""The faults that only real processes can suffer, and what a search needs to know about them."""
