"""The rules of SWIM, as a slow and obvious model that runs in lockstep beside a real node.

It sees only what crosses the boundary of the node (`steps`), and imports none of its logic. `lockstep` lists the groups of rules.
"""
