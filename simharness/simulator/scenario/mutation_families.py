"""The base classes of the mutations in `mutations.py`.

Each mutation answers two questions, usually by deriving from one family for each:

- What does it hit? `PeerMutation`, `LinkMutation` or `NetworkMutation`.
- How does it end? `TimedFault`, `LastingFault` or `Recovery`.

Neither question has a default answer, so the type checker reports a class that leaves one open.

A family declares its fields only for the type checker. Each mutation lists its own, because their order is the order of
the keys in scenario files and bundles.
"""

from abc import abstractmethod
from typing import TYPE_CHECKING, ClassVar, Self

import msgspec
from msgspec.structs import replace

from simharness.simulator.scenario.links import LinkPolicy, LinkRef

if TYPE_CHECKING:
    from simharness.simulator.scenario.mutations import Mutation
    from simharness.simulator.scenario.scenario import Scenario


class _StructTag:
    """Reads the `tag` of a struct, from its class or from an instance."""

    def __get__(self, instance: object, owner: type[msgspec.Struct]) -> str:
        return str(owner.__struct_config__.tag)


class BaseMutation(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind"):
    """The methods of every mutation. Annotate with the union `Mutation`, so that a `match` can be checked for gaps."""

    kind: ClassVar[_StructTag] = _StructTag()
    """The name of the class in scenario files, events and counters, such as `peer_kill`."""

    at_ns: int

    @abstractmethod
    def peers_hit(self) -> tuple[str, ...]:
        """Return the peers that this mutation names. A link fault or a cut hits both ends."""
        raise NotImplementedError(f"{type(self).__name__} must define `peers_hit`")

    def aimed_at(self, *, peer: str, cut: LinkRef, links: tuple[LinkRef, ...]) -> Self:
        """Return a copy with the target that suits its class, and with `at_ns` 0 as a trigger needs it.

        Args:
            peer: The target of a peer fault.
            cut: The two sides of a partition or a one-way cut.
            links: The target of a link fault.
        """
        return replace(self, at_ns=0)._with_target(peer, cut, links)  # noqa: SLF001  # a copy of `self`

    @abstractmethod
    def _with_target(self, peer: str, cut: LinkRef, links: tuple[LinkRef, ...], /) -> Self:
        raise NotImplementedError(f"{type(self).__name__} must define `_with_target`")

    @abstractmethod
    def over_ns(self) -> int:
        """Return when the effect is over. For a lasting fault, return when it begins."""
        raise NotImplementedError(f"{type(self).__name__} must define `over_ns`")

    def is_lasting(self) -> bool:
        """Tell whether this fault lasts until another mutation ends it."""
        return False

    def end(self, _at_ns: int, _scenario: "Scenario", /) -> tuple["Mutation", ...]:
        """Return the mutations that end this fault at the given time. Only a lasting fault has any."""
        return ()

    def is_end(self, scenario: "Scenario", /) -> bool:
        """Tell whether this mutation only ends faults, as a heal or a clock offset of 0 does."""
        return self in self.end(self.at_ns, scenario)


# --- what a mutation hits --------------------------------------------------------------------------------------------


class PeerMutation(BaseMutation, frozen=True, kw_only=True):
    """Hits one peer, whose host kind must accept it. The engine applies it."""

    if TYPE_CHECKING:
        peer: str

    def peers_hit(self) -> tuple[str, ...]:
        """Return the peer."""
        return (self.peer,)

    def _with_target(self, peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return replace(self, peer=peer)


class LinkMutation(BaseMutation, frozen=True, kw_only=True):
    """Hits some links. Each `Link` applies it."""

    if TYPE_CHECKING:
        links: tuple[LinkRef, ...]

    def peers_hit(self) -> tuple[str, ...]:
        """Return both ends of each link."""
        return tuple([end for link in self.links for end in (link.source, link.target)])

    def _with_target(self, _peer: str, _cut: LinkRef, links: tuple[LinkRef, ...], /) -> Self:
        return replace(self, links=links)


class NetworkMutation(BaseMutation, frozen=True, kw_only=True):
    """Hits the whole network, or a relay."""

    def peers_hit(self) -> tuple[str, ...]:
        """Return no peer."""
        return ()

    def _with_target(self, _peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return self


# --- how a mutation ends ---------------------------------------------------------------------------------------------


class TimedFault(BaseMutation, frozen=True, kw_only=True):
    """Ends by itself after `duration_ns`."""

    if TYPE_CHECKING:
        duration_ns: int

    def over_ns(self) -> int:
        """Return the end of the duration, plus any `delay_ns`: a delay may begin at the last moment."""
        delay_ns: int = getattr(self, "delay_ns", 0)
        return self.at_ns + self.duration_ns + delay_ns


class LastingFault(BaseMutation, frozen=True, kw_only=True):
    """Lasts until another mutation ends it."""

    def over_ns(self) -> int:
        """Return when the fault begins, because it does not know when it will be ended."""
        return self.at_ns

    def is_lasting(self) -> bool:
        """Return True."""
        return True

    @abstractmethod
    def end(self, at_ns: int, scenario: "Scenario", /) -> tuple["Mutation", ...]:
        """Return the mutations that end this fault at `at_ns`."""
        raise NotImplementedError(f"{type(self).__name__} must define `end`")


class Recovery(BaseMutation, frozen=True, kw_only=True):
    """Only ends lasting faults."""

    def over_ns(self) -> int:
        """Return `at_ns`, because a recovery takes no time."""
        return self.at_ns

    def is_end(self, _scenario: "Scenario", /) -> bool:
        """Return True."""
        return True


# --- families that answer both questions -----------------------------------------------------------------------------


class PolicyMutation(LinkMutation, TimedFault, frozen=True, kw_only=True):
    """Changes the policy of its links for a while."""

    @abstractmethod
    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active."""
        raise NotImplementedError(f"{type(self).__name__} must define `changed`")


class HostFault(PeerMutation, TimedFault, frozen=True, kw_only=True):
    """A fault that the host reads from `HostContext.faults`, so it also reaches a process that starts later."""


class DiskFault(PeerMutation, TimedFault, frozen=True, kw_only=True):
    """A fault of a peer's disk."""


MachineFault = HostFault | DiskFault
"""A fault that lasts on a machine whether or not a process runs there, so it can cover the start of a program."""
