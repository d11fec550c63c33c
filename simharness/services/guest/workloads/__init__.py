"""Workloads: concurrent clients that record a history, and the judgement of that history.

`workload.py` has the interface, and `run.py` the phases of `world.check_workload`. Start reading there.
"""
