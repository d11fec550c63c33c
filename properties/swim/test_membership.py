"""The ready-made membership properties, applied to the bundled SWIM with its default settings."""

from simharness.systems.swim import membership
from simharness.systems.swim.assertions import NoFlapWhileProbesOk

MEMBER = membership.Member("swim", settle_ms=15_000)


class Healthy(membership.Healthy):
    """No member is suspected without a fault."""

    member = MEMBER
    max_examples = 3


class OneLinkCut(membership.OneLinkCut):
    """Indirect probes bypass a cut link."""

    member = MEMBER
    max_examples = 3


class DeathIsDetected(membership.DeathIsDetected):
    """All survivors declare a crashed member Dead."""

    member = MEMBER
    max_examples = 3


class PartitionHeals(membership.PartitionHeals):
    """The sides of a partition merge again."""

    member = MEMBER
    max_examples = 3


class RestartRejoins(membership.RestartRejoins):
    """A restarted member is taken back."""

    member = MEMBER
    max_examples = 3


class NoFlap(membership.NoFlap):
    """This SWIM trusts its own probes over rumours, so it must not flap even during the faults."""

    member = MEMBER
    max_examples = 6
    assertions = (NoFlapWhileProbesOk.each_peer(),)
