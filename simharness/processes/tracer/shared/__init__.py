"""Code that the tracer shares with the engine's process or with its guests. Start with `protocol.py`.

A module here imports nothing from the rest of `tracer/`, which loads only on Linux.
"""
