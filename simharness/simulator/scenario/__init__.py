"""A scenario as immutable values: peers, links, faults and assertions. Start with `scenario.py`."""
