"""What a preset brings to a workload of which it is the subject: a status, operator actions and thresholds.

Each module has an *operator*, a client class like the user's, and a function `equip` that adds it to the service.
Operators run in the test peer. They need no library that the preset does not need already.
"""
