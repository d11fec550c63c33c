"""Handlers for the system calls of traced programs, with one module per subject.

`table.py` lists which calls reach a handler, and `handler.py` explains how to write one.
"""
