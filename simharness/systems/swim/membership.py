"""Six ready-made properties for any membership protocol that records `SwimTransition` events.

Describe the implementation in a `Member`, and subclass each property that it should satisfy.

A member's *view* is the state that it holds for each other member. Views may be wrong for a while
after the start or a fault, but must be right again within the *settle time*, `Member.settle_ms`.
Links lose no messages outside faults, because random loss can make any failure detector accuse a
healthy member.

All properties except `NoFlap` draw their fault as part of the scenario. The shrinker can therefore
simplify that fault, but cannot remove it or shorten the settle time, which would fail correct code.

Example:
    >>> from simharness.systems.swim import membership
    >>> MEMBER = membership.Member("swim", settle_ms=30_000)
    >>> class PartitionHeals(membership.PartitionHeals):
    ...     member = MEMBER
"""

from collections.abc import Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from itertools import combinations
from typing import Any, ClassVar, Final

from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.extension import Assertion, AssertionTemplate, Facts, Kind
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.systems.swim.assertions import AllAliveAt, AllAliveThroughout, PeerDetectedDeadWithin
from simharness.systems.swim.assertions.accusations import NoNewAccusation
from simharness.systems.swim.assertions.cluster import Cluster
from simharness.systems.swim.assertions.events import TRANSITION
from simharness.systems.swim.assertions.revival import PeerStaysDead

__all__ = ["DeathIsDetected", "Healthy", "Member", "NoFlap", "OneLinkCut", "PartitionHeals", "RestartRejoins"]

_MIN_PEERS: Final = 3
"""An indirect probe needs a third member."""
_SNAPSHOTS_PER_SETTLE_TIME: Final = 10
_MAX_SETTLE_TIMES: Final = 5
"""Snapshots are scheduled for this many settle times, which must cover the longest scenario.

That scenario takes 4.25 settle times: 1 to form the cluster, 0.25 of delay, 1 of outage and 2 after the
last fault. `NoFlap` has 2 for its faults and 2 for its quiet phase.
"""
_OUTAGE_PERCENTS: Final = (100, 50, 30, 20, 10, 1)
"""Outage lengths, relative to the settle time. The longest is first, so that every search has members declared Dead."""

_Faults = tuple[sim.fault.Mutation, ...]


@dataclass(frozen=True)
class Member:
    """How to run one member of the cluster, and how soon the cluster must react.

    Attributes:
        kind: A host kind or its name, such as `"program"` or `"executable"`.
        settle_ms: The longest time that the cluster may need to form, to detect a death or to take a member back.
        config: The `kind_config` of every member. The members are named `a`, `b`, `c` and so on.
        max_peers: The size of the largest cluster. The smallest has three members.
        max_latency_ms: The highest one-way latency. A reordered message takes twice as long.

    Raises:
        InputError: If a number is too small or not an integer, or if `config` is not a mapping.

    Example:
        >>> member = Member("program", config={"entry": "agent:main"}, settle_ms=20_000)
    """

    kind: Kind | str
    _: KW_ONLY
    settle_ms: int
    config: Mapping[str, Any] | None = None
    max_peers: int = 5
    max_latency_ms: int = 10

    def __post_init__(self) -> None:
        """Refuse arguments for which no scenario can be generated."""
        config: object = self.config
        if config is not None and not isinstance(config, Mapping):
            raise ArgumentError("Member.config", f"must be a mapping of settings, not {shown(config)}")
        minimums = {"settle_ms": _SNAPSHOTS_PER_SETTLE_TIME, "max_peers": _MIN_PEERS, "max_latency_ms": 1}
        for name, minimum in minimums.items():
            value = getattr(self, name)
            if type(value) is not int or value < minimum:
                raise ArgumentError(f"Member.{name}", f"must be an integer of at least {minimum}, not {shown(value)}")

    @property
    def settle_ns(self) -> int:
        """The settle time in nanoseconds."""
        return self.settle_ms * sim.NS_PER_MS


class _MembershipProperty(sim.SimulationMachine):
    """Derives the scenarios and assertions of a user's subclass from its `member`.

    A scenario has four phases: the cluster forms, the faults of `_draw_faults` happen, the cluster
    settles, and its views must stay right for one more settle time.
    """

    member: ClassVar[Member]
    max_examples = 20

    def __init_subclass__(cls) -> None:
        """Configure a user's subclass. Its own `assertions` are checked in addition to ours."""
        is_user_class = cls.__module__ != __name__
        if is_user_class:
            cls._check_user_attributes()
            cls._configure()
        # The base class reads what `_configure` has set, and validates `assertions` before we iterate over them.
        super().__init_subclass__()
        # An inherited template would use the settle time of the parent's member.
        user_assertions = [item for item in cls.assertions if not isinstance(item, _Expectations)]
        cls.assertions = (_Expectations(cls._expect), *user_assertions)

    @classmethod
    def _check_user_attributes(cls) -> None:
        """Refuse a wrong subclass. Call this before `_configure`, which sets attributes that a user must not set."""
        if not isinstance(getattr(cls, "member", None), Member):
            raise TypeError(f"{cls.__qualname__}: set `member = membership.Member(KIND, settle_ms=...)`")
        for name in ("scenarios", "max_duration_ms", "quiet_ms"):
            if name in vars(cls):
                raise TypeError(f"{cls.__qualname__}: remove `{name}`, which is derived from `member`")
        if cls.faults.kinds and not issubclass(cls, NoFlap):
            raise TypeError(f"{cls.__qualname__}: remove `faults`; only `NoFlap` allows for additional faults")

    @classmethod
    def _configure(cls) -> None:
        member = cls.member

        @st.composite
        def scenarios(draw: st.DrawFn) -> sim.Scenario:
            cluster = draw(_clusters(member))
            # The delay moves the fault relative to the members' timers.
            delay_ns = draw(sim.ints(1, member.settle_ms // 4)) * sim.NS_PER_MS
            faults = cls._draw_faults(draw, cluster.host_ids, member.settle_ns + delay_ns)
            last_fault_ns = faults[-1].at_ns if faults else 0
            end_ns = last_fault_ns + 2 * member.settle_ns
            snapshots = tuple(snapshot for snapshot in cluster.snapshots if snapshot.at_ns <= end_ns)
            return replace(cluster, mutations=faults, duration_ns=end_ns, snapshots=snapshots)

        cls.scenarios = scenarios()

    @classmethod
    def _draw_faults(cls, draw: st.DrawFn, peers: tuple[str, ...], at_ns: int) -> _Faults:
        """Return the faults of one scenario in chronological order, starting at `at_ns`.

        If they span more than one settle time, check `_MAX_SETTLE_TIMES`.
        """
        del draw, peers, at_ns
        return ()

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        """Yield the assertions for one scenario. By default, the cluster must form and must recover from the faults."""
        yield AllAliveAt(at_ns=cls.member.settle_ns, peers=facts.peers(None))
        yield _stay_alive(facts, facts.peers(None), from_ns=facts.scenario.duration_ns - cls.member.settle_ns)
        yield from _require_transitions(facts)


class _Expectations(AssertionTemplate, frozen=True):
    """The template of a property's built-in assertions, as opposed to those that a user adds."""


class Healthy(_MembershipProperty):
    """Without faults, the cluster forms and all members keep each other Alive."""


class OneLinkCut(_MembershipProperty):
    """All members stay Alive while the link between two of them is cut, because indirect probes bypass it."""

    @classmethod
    def _draw_faults(cls, draw: st.DrawFn, peers: tuple[str, ...], at_ns: int) -> _Faults:
        first, second = draw(st.sampled_from(list(combinations(peers, 2))))
        return (sim.fault.Partition(at_ns=at_ns, peers_a=(first,), peers_b=(second,)),)

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        yield _stay_alive(facts, facts.peers(None), from_ns=cls.member.settle_ns)
        yield from _require_transitions(facts)


class DeathIsDetected(_MembershipProperty):
    """After a member crashes, all survivors declare it Dead, and keep each other Alive."""

    @classmethod
    def _draw_faults(cls, draw: st.DrawFn, peers: tuple[str, ...], at_ns: int) -> _Faults:
        return (sim.fault.PeerKill(at_ns=at_ns, peer=draw(st.sampled_from(peers))),)

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        settle_ns = cls.member.settle_ns
        yield AllAliveAt(at_ns=settle_ns, peers=facts.peers(None))
        for kill in facts.mutations:
            if isinstance(kill, sim.fault.PeerKill):
                survivors = tuple(peer for peer in facts.peers(None) if peer != kill.peer)
                yield _stay_alive(facts, survivors, from_ns=settle_ns)
                yield PeerDetectedDeadWithin(peer=kill.peer, after_ns=kill.at_ns, within_ns=settle_ns)
                yield PeerStaysDead(
                    peer=kill.peer,
                    observers=survivors,
                    window_start_ns=kill.at_ns + settle_ns,
                    window_end_ns=facts.scenario.duration_ns,
                )
        yield from _require_transitions(facts)


class PartitionHeals(_MembershipProperty):
    """After a partition ends, all members hold each other Alive again."""

    @classmethod
    def _draw_faults(cls, draw: st.DrawFn, peers: tuple[str, ...], at_ns: int) -> _Faults:
        shuffled = tuple(draw(st.permutations(peers)))
        minority_size = draw(sim.ints(1, len(peers) // 2))
        return (
            sim.fault.Partition(at_ns=at_ns, peers_a=shuffled[:minority_size], peers_b=shuffled[minority_size:]),
            sim.fault.Heal(at_ns=at_ns + _draw_outage_ns(draw, cls.member)),
        )


class RestartRejoins(_MembershipProperty):
    """After a member crashes and restarts with only its disk, all members hold each other Alive again."""

    @classmethod
    def _draw_faults(cls, draw: st.DrawFn, peers: tuple[str, ...], at_ns: int) -> _Faults:
        peer = draw(st.sampled_from(peers))
        return (
            sim.fault.PeerKill(at_ns=at_ns, peer=peer),
            sim.fault.PeerResurrect(at_ns=at_ns + _draw_outage_ns(draw, cls.member), peer=peer),
        )


class NoFlap(_MembershipProperty):
    """Once random faults have ended and the cluster has settled, members stop accusing each other.

    Nothing is asserted during the faults. A textbook SWIM member adopts the suspicions of others,
    so it may rightly suspect a peer again and again while its own probes of that peer succeed.
    """

    faults = sim.faults()

    @classmethod
    def _configure(cls) -> None:
        cls.scenarios = _clusters(cls.member)
        cls.max_duration_ms = 2 * cls.member.settle_ms
        cls.quiet_ms = 2 * cls.member.settle_ms

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        if facts.quiet_from_ns is not None:
            start_ns = facts.quiet_from_ns + cls.member.settle_ns
            end_ns = start_ns + cls.member.settle_ns
            yield NoNewAccusation(peers=facts.peers(None), window_start_ns=start_ns, window_end_ns=end_ns)


def _clusters(member: Member) -> st.SearchStrategy[sim.Scenario]:
    """Return a strategy for full meshes without faults. The views of the bundled SWIM are read from their snapshots."""
    return sim.meshes(
        member.kind,
        peers=sim.ints(_MIN_PEERS, member.max_peers),
        config=member.config,
        link=sim.links(latency_ms=sim.ints(1, member.max_latency_ms)),
        snapshot_every_ms=member.settle_ms // _SNAPSHOTS_PER_SETTLE_TIME,
        snapshots_until_ms=_MAX_SETTLE_TIMES * member.settle_ms,
    )


def _draw_outage_ns(draw: st.DrawFn, member: Member) -> int:
    return member.settle_ns * draw(st.sampled_from(_OUTAGE_PERCENTS)) // 100


def _require_transitions(facts: Facts) -> Iterator[Assertion]:
    """Fail a member that never reports a view, for example because the cluster does not form.

    The other assertions are then only Inconclusive, which a search accepts if another example passes.
    """
    for peer in Cluster(facts.scenario).reporters:
        yield sim.EventCount(event_kind=TRANSITION, peer=peer, min=1)


def _stay_alive(facts: Facts, peers: tuple[str, ...], *, from_ns: int) -> Assertion:
    return AllAliveThroughout(peers=peers, window_start_ns=from_ns, window_end_ns=facts.scenario.duration_ns)
