"""The messages between the test peer and the orchestrator. Start with `world_requests.py`."""
