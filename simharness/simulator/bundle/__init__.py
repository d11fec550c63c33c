"""Writes, reads and compares bundles. A bundle is a directory with the results of one run (§9).

Start with `manifest.py`, which lists its files. Events are sorted by virtual time, and then by the
order in which the run emitted them. Each host's snapshots have the same order, numbered from 0.
"""
