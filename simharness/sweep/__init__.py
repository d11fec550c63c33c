"""Runs many seeds of a scenario or a property, on all cores or on a Dask cluster.

Start with `run_seeds.py`. `target.py` defines what can be swept.
"""
