"""The definitions that the test peer and the engine's process share. Start with `world_requests.py`.

Only definitions that both sides import belong here: messages, the table `[test]`, faults and constants.
They import no guest code, no orchestrator and no search.
"""
