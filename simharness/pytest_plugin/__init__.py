"""The pytest plugin: it collects properties and scenario files as tests, and reports their results.

Start with `plugin.py`, the entry point. It loads `session_hooks.py` only in a session that uses simharness.
"""
