"""Runs a user's own rules and invariants, and replays them. `search/example/step.py` has the record of such a step."""
