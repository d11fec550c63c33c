"""The ready-made membership properties, applied to the bundled SWIM with its default settings.

This SWIM trusts its own probes over rumours, so it must not flap even during the faults.
"""

from simharness.systems.swim import membership
from simharness.systems.swim.assertions import NoFlapWhileProbesOk

MEMBER = membership.Member("swim", settle_ms=15_000, tolerated_outage_ms=1_000)
TestMembership = membership.properties(MEMBER, max_examples=3, assertions=(NoFlapWhileProbesOk.each_peer(),))
