"""The bundled systems under test. Each is a plugin, and no other package imports it.

Start with `echo/`, the smallest. A system declares its parts in `system.py`. Its algorithm does no I/O and imports
nothing of the harness, so that the same source can run in production.
"""
