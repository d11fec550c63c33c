"""Runs a scenario in real time: one operating system process per peer, with UDP sockets on loopback.

Start with `run.py`.
"""
