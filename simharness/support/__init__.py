"""Small utilities that every other package may use: errors, units, JSON and child processes.

Start with `errors.py`. Nothing here knows about scenarios. A type that belongs to one feature lives with that feature.
"""
