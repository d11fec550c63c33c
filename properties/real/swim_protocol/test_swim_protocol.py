"""swim-protocol keeps the status of each member in sync, and probes through other members before it suspects one.

https://icgood.github.io/swim-protocol/
"""

import pytest

from simharness.systems.swim import membership

MEMBER = membership.Member("program", config={"entry": "member:main"}, settle_ms=40_000, tolerated_outage_ms=1_000)


class Healthy(membership.Healthy):
    member = MEMBER


class DeathIsDetected(membership.DeathIsDetected):
    member = MEMBER


class LastSurvivor(membership.LastSurvivor):
    member = MEMBER


LISTED_ABOVE = [membership.Healthy, membership.DeathIsDetected, membership.LastSurvivor]
# `GossipFlap` needs incarnation numbers, which the library does not have.
TestOutages = membership.properties(MEMBER, without=[*LISTED_ABOVE, membership.GossipFlap])
# Any outage can hit the two bugs in findings/. With `--all-patches`, even an expected failure is an error.
TestOutages.pytestmark = pytest.mark.xfail(raises=AssertionError, strict=False, reason="findings/")
