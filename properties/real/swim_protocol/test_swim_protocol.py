"""swim-protocol keeps the status of each member in sync, and probes through other members before it suspects one.

https://icgood.github.io/swim-protocol/
"""

import pytest

from simharness.systems.swim import membership

MEMBER = membership.Member("program", config={"entry": "member:main"}, settle_ms=30_000)


class Healthy(membership.Healthy):
    member = MEMBER


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="all_alive_throughout"),
    strict=False,
    reason="findings/target_relays_own_probe",
)
class OneLinkCut(membership.OneLinkCut):
    member = MEMBER


class DeathIsDetected(membership.DeathIsDetected):
    member = MEMBER


class PartitionHeals(membership.PartitionHeals):
    member = MEMBER


class RestartRejoins(membership.RestartRejoins):
    member = MEMBER


class NoFlap(membership.NoFlap):
    member = MEMBER
