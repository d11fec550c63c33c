"""The fault classes of the core, and the base classes for a user's faults. `../mutations.py` explains their methods."""
