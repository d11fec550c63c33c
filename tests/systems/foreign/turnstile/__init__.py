"""A system of another project: it uses only the public API. docs/systems.md describes it."""
