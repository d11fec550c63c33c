"""A small SWIM over real iroh endpoints satisfies the membership properties.

https://www.iroh.computer/docs
"""

from simharness.systems.swim import membership

CONFIG = {"command": ["python", "member.py"], "files": {"member.py": "member.py"}}
MEMBER = membership.Member("executable", config=CONFIG, settle_ms=20_000, tolerated_outage_ms=2_000)

TestIroh = membership.properties(MEMBER)
