from simharness.systems.swim import membership
from swim import SWIM

MEMBER = membership.Member(SWIM, settle_ms=15_000, tolerated_outage_ms=1_000)
TestSwim = membership.properties(MEMBER)
