"""Check how closely simulated SWIM runs match real ones (specification §11).

A *pair* is a scenario together with the real run that it should reproduce. `metrics` measures a
run. `pairs` compares the result with figures published for a production run, and
`live_vs_simulated` compares it with live runs on this machine. Throughout the package, "ours" is
the simulated side and "theirs" is the real side.

Floats are allowed here, because nothing in this package affects a simulation's determinism.
"""
