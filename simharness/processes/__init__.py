"""Unmodified Python programs as peers. Each one runs in a separate process, with a simulated network and a virtual clock."""
