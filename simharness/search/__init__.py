"""Tries scenarios until one fails, and shrinks the failure. Properties and service tests share this package.

Start with `runner.py`, which runs one search. `judge.py` gives each example its verdict, and `shrink/` minimises a
failure.
"""
