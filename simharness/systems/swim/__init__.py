"""An implementation of SWIM membership (Das, Gupta, Motivala 2002), and the means to test it.

The protocol code does no I/O: `node.SwimNode` takes ticks and messages as arguments, and returns
messages and diagnostic events. `host.py` and `kind.py` connect it to the simulator, `model/` checks
each of its steps, and `bugs.py` holds faulty variants.

The *deployed version* is the production implementation whose captured runs the simulation is
calibrated against. The profile `deployed` reproduces its settings and its bugs.
"""
