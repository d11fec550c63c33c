"""The determinism checker of §7: an AST checker, its table of rule by room, and its exemptions."""
