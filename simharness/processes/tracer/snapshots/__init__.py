"""Freezes the machines of a run, and makes copies of them that go on from there. It runs in the tracer."""
