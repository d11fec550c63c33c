"""The simulated network stack of a machine: sockets, TCP, UDP and host names. Start with `stack.py`.

It performs no I/O and uses no floats, so that it is deterministic.
"""
