"""Properties: Hypothesis state machines whose rules inject faults into a simulation.

Start with `machine.py`, which has `SimulationMachine`. `strategies.py` generates scenarios, and `machine_search.py`
hands a property to the search.
"""
