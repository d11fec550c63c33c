"""The *operator* of each preset: a client class like the user's, with a status and actions.

Operators need no library that the preset does not need already. `system/equipment.py` assigns them to services.
"""
