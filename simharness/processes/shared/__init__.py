"""Messages and utilities that the engine, the tracer and the process of a peer have in common.

A module here may run in any of them, so it patches nothing and imports no runtime. Start with `process_protocol.py`.
"""
