"""The steps that a user's own rules and invariants take in one example: how they run, are saved, and run again (ruling K15).

Faults are data, so a scenario file has them as they are. A rule is code: what it does depends on the answers that it gets. So the
file names the rules with their drawn arguments, and they run again.
"""
