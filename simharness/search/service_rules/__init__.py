"""Decides which faults a service test allows. Start with `fault_blocks.py`.

These rules are not in the package `services`, because the shrinker and the reports also apply them to a saved file.
"""
