"""`properties`, which applies all membership properties to a member in one line."""

import sys
from collections.abc import Collection
from typing import Any, Final

from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.systems.swim.membership import library
from simharness.systems.swim.membership.base import MembershipProperty
from simharness.systems.swim.membership.member import Member

_ALL: Final = (
    library.OneLinkCut,
    library.ShortOutage,
    library.DeathIsDetected,
    library.LastSurvivor,
    library.PartitionHeals,
    library.RestartRejoins,
    library.DeathAfterOutage,
    library.PartitionAfterDeath,
    library.GossipFlap,
    library.TrafficIsBounded,
    library.NoHeadOfLineBlocking,
    library.Healthy,
    library.RandomFaults,
    library.NoFlap,
)
"""Short and simple runs come first, so that `pytest -x` soon stops at the failure that is easiest to understand."""


def properties(member: Member, *, without: Collection[type[MembershipProperty]] = (), **attributes: Any) -> type:
    """Return a class with every membership property that applies to `member`. Assign it to a name in a test module.

    `NoHeadOfLineBlocking` applies only with a relay. The properties about
    members that come back do not apply if Dead is final. A property that lacks its events is
    Inconclusive, and names them.

    Args:
        member: The protocol.
        without: The properties to leave out, for example to subclass them with other settings or a marker.
        attributes: Attributes for every property, such as `max_examples` or further `assertions`.

    Raises:
        InputError: If an argument is wrong, or if `ShortOutage` is included and no tolerated outage is declared.

    Example:
        >>> from simharness.systems.swim import membership
        >>> MEMBER = membership.Member("swim", settle_ms=30_000)
        >>> TestSwim = membership.properties(MEMBER, without=[membership.ShortOutage], max_examples=5)
    """
    _check_arguments(member, without)
    # pytest collects a property only in the module that defines it.
    module = sys._getframe(1).f_globals["__name__"]  # noqa: SLF001  # as `collections.namedtuple` does
    namespace: dict[str, Any] = {"__module__": module, "__test__": True}
    for base in _ALL:
        if base in without or base.why_not_applicable(member):
            continue
        own = {"__module__": module, "__doc__": base.__doc__, "member": member, **attributes}
        try:
            namespace[base.__name__] = type(base.__name__, (base,), own)
        except TypeError as mistake:
            raise ArgumentError("membership.properties", str(mistake)) from None
    return type("MembershipProperties", (), namespace)


def _check_arguments(member: object, without: object) -> None:
    if not isinstance(member, Member):
        raise ArgumentError("membership.properties(member)", f"must be a `membership.Member`, not {shown(member)}")
    if not (isinstance(without, Collection) and all(item in _ALL for item in without)):
        rule = f"must list properties such as `[membership.GossipFlap]`, not {shown(without)}"
        raise ArgumentError("membership.properties(without)", rule)
