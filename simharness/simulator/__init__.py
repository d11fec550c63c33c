"""The deterministic simulator of the specification: it turns a scenario into events and verdicts.

Start with `run.py`, which connects a `scenario/` to the `engine/`, the `network/` and the `checks/`. This package uses
neither Hypothesis nor pytest.
"""
