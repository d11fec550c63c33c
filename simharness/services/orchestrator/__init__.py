"""Starts and restarts the services of a test, and serves the requests of its `World`. Start with `orchestrator.py`."""
