from simharness.systems.swim import membership
from swim import SWIM

MEMBER = membership.Member(SWIM, settle_ms=15_000)


class Healthy(membership.Healthy):
    member = MEMBER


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
