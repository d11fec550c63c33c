"""The ready-made membership properties, applied to the bundled SWIM with its default settings."""

from simharness.systems.swim import membership

MEMBER = membership.Member("swim", settle_ms=15_000)


class Healthy(membership.Healthy):
    member = MEMBER
    max_examples = 3


class OneLinkCut(membership.OneLinkCut):
    member = MEMBER
    max_examples = 3


class DeathIsDetected(membership.DeathIsDetected):
    member = MEMBER
    max_examples = 3


class PartitionHeals(membership.PartitionHeals):
    member = MEMBER
    max_examples = 3


class RestartRejoins(membership.RestartRejoins):
    member = MEMBER
    max_examples = 3


class NoFlap(membership.NoFlap):
    member = MEMBER
    max_examples = 3
