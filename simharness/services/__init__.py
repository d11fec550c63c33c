"""Service tests: plain functions that test real servers and applications under faults.

A system of services becomes a scenario, and the test function runs in one more peer, the test peer. Start with
`decorator.py` for `sim.test`, then read `search.py`. The `World` that a test receives is in `guest/world.py`.
"""
