"""The membership properties, and `properties`, which applies them all to a member in one line.

Most differ only in their faults, and share the claims of `expectations.py`. Those that judge
something other than the views, or judge them differently, override `_expect`.
"""

import sys
from collections.abc import Collection, Iterator
from typing import Any, Final

from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.extension import Assertion, Facts
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.systems.swim.assertions import ConvergenceAfter
from simharness.systems.swim.assertions.accusations import NoNewAccusation
from simharness.systems.swim.assertions.incarnation_rules import IncarnationRulesHold
from simharness.systems.swim.assertions.load import LoadBounded
from simharness.systems.swim.membership.base import MembershipProperty, RuleProperty, ScriptedProperty
from simharness.systems.swim.membership.expectations import is_lossy
from simharness.systems.swim.membership.member import Member
from simharness.systems.swim.membership.script import Script


class RandomFaults(RuleProperty):
    """Rules and the nemesis inject any faults into a cluster that has formed, and the cluster recovers.

    The invariants are those of the other properties, wherever the faults allow a claim. Set `faults`
    to choose the faults.
    """

    _faults_from_settle_times = 1
    _faults_until_settle_times = 4

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        yield from super()._expect(facts)
        if not cls.member.dead_is_final:
            # On lossy links, where the other claims accept Suspect, only this one requires that the views agree.
            yield from ConvergenceAfter.in_quiet_phase(within_ms=cls.member.settle_ms)(facts)


class Healthy(ScriptedProperty):
    """Without faults, the cluster forms and all members keep each other Alive."""

    max_examples = 5
    _observed_settle_times = 1

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        # Some runs are long, because counters wrap around and caches expire only with uptime.
        for _ in range(script.draw(st.sampled_from((0, 4, 16)))):
            script.settle()


class OneLinkCut(ScriptedProperty):
    """All members stay Alive while the link between two of them is cut, because indirect probes bypass it.

    With `Member.suspects_first`, the claim is only that no member is declared Dead.
    """

    _looks_for_suspicions = True

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        first, second, *_ = script.draw(st.permutations(script.peers))
        script.wait_briefly()
        script.cut([first], [second])


class ShortOutage(ScriptedProperty):
    """No member is declared Dead after one was cut off or paused for at most `Member.tolerated_outage_ms`."""

    max_examples = 20
    _observed_settle_times = 1

    @classmethod
    def _find_mistake(cls) -> str | None:
        mistake = super()._find_mistake()
        if mistake is None and cls.member.tolerated_outage_ms is None:
            return "set `tolerated_outage_ms` of the member: the longest outage after which no member may be Dead"
        return mistake

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        peer = script.pick_peer()

        def add_outage() -> None:
            length_ns = script.pick_length_ns((100, 100, 75, 50), cls.member.tolerated_outage_ns)
            script.outage(peer, length_ns, [script.isolate, script.pause])

        script.repeat(add_outage)


class DeathIsDetected(ScriptedProperty):
    """After a member crashes, all survivors declare it Dead, and keep each other Alive."""

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        script.wait_briefly()
        script.crash(script.pick_peer())


class LastSurvivor(ScriptedProperty):
    """After all members but one have crashed, the survivor declares each of them Dead without any help."""

    _observed_settle_times = 1

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        _, *victims = script.draw(st.permutations(script.peers))
        for victim in victims:
            script.wait_briefly()
            script.crash(victim)
        for _ in victims:
            script.settle()


class _RecoveryProperty(ScriptedProperty):
    """A property in which members are declared Dead, and must be taken back."""

    @classmethod
    def why_not_applicable(cls, member: Member) -> str | None:
        return "it needs members that come back, but `dead_is_final` is set" if member.dead_is_final else None


class PartitionHeals(_RecoveryProperty):
    """After a partition ends, all members hold each other Alive again."""

    _observed_settle_times = 1

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        shuffled = script.draw(st.permutations(script.peers))
        minority = shuffled[: script.draw(sim.ints(1, len(shuffled) // 2))]
        script.repeat(lambda: script.partition(minority, script.pick_long_outage_ns()))


class RestartRejoins(_RecoveryProperty):
    """After a member crashes and restarts with only its disk, all members hold each other Alive again."""

    _observed_settle_times = 1

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        peer = script.pick_peer()
        script.repeat(lambda: script.restart(peer, script.pick_long_outage_ns()))


class DeathAfterOutage(_RecoveryProperty):
    """A member that has come back is monitored again, and monitors the others: later crashes are detected."""

    _observed_settle_times = 1

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        peer = script.pick_peer()
        script.wait_briefly()
        length_ns = script.pick_long_outage_ns()
        script.outage(peer, length_ns, [script.isolate, script.restart, script.pause])
        script.settle()

        script.wait_briefly()
        victims = script.draw(st.sampled_from([(peer,), script.others([peer])]))
        for victim in victims:
            script.crash(victim)
        for _ in victims:
            script.settle()


class PartitionAfterDeath(_RecoveryProperty):
    """A member that is down for good does not keep the others from healing a partition."""

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        victim, peer, *_ = script.draw(st.permutations(script.peers))
        script.wait_briefly()
        script.crash(victim)
        script.settle()
        script.wait_briefly()
        script.isolate(peer, script.pick_long_outage_ns())


class NoFlap(RuleProperty):
    """Once random faults have ended and the cluster has settled, members stop accusing each other.

    Unlike in `RandomFaults`, the faults also hit the members while they join. The cluster therefore
    need not be complete afterwards. Set `faults` to choose the faults.
    """

    _looks_for_suspicions = True
    _faults_from_settle_times = 0
    _faults_until_settle_times = 2

    @classmethod
    def _recovery_ms(cls) -> int:
        member = cls.member
        if member.dead_is_final:
            # The others ignore an expelled member, which then detects their deaths one by one.
            return (member.max_peers - 1) * member.settle_ms
        return member.settle_ms

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        if facts.quiet_from_ns is not None:
            start_ns = facts.quiet_from_ns + cls._recovery_ms() * sim.NS_PER_MS
            yield NoNewAccusation(
                peers=facts.peers(None),
                window_start_ns=start_ns,
                window_end_ns=start_ns + cls.member.settle_ns,
                allows_suspect=is_lossy(facts.scenario),
            )


class TrafficIsBounded(ScriptedProperty):
    """Outages cause only a bounded number of messages, and the traffic then returns to its idle level.

    The idle level is measured in the same run, before the outages.
    """

    _OUTAGE_FACTOR: Final = 20
    """A failed probe with three helpers takes 7 times the messages of a successful one. Separate gossip adds more."""
    _SETTLED_FACTOR: Final = 2
    """An exchange that recurs within the settle time can fall twice as often into one settle time as into another."""

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        script.settle()  # the idle level
        end_ns = script.now_ns + 3 * cls.member.settle_ns
        while script.now_ns < end_ns:
            script.wait_briefly()
            length_ns = script.pick_length_ns((20, 10, 50, 20), cls.member.settle_ns)
            script.outage(script.pick_peer(), length_ns, [script.isolate, script.restart, script.pause])

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        yield from super()._expect(facts)  # a cluster that has fallen apart sends little
        settle_ns = cls.member.settle_ns
        end_ns = facts.scenario.duration_ns
        during_outages = LoadBounded(
            idle_from_ns=settle_ns,
            period_ns=settle_ns,
            window_start_ns=2 * settle_ns,
            window_end_ns=end_ns,
            max_messages_factor=cls._OUTAGE_FACTOR,
        )
        yield during_outages
        yield replace(
            during_outages,
            window_start_ns=end_ns - settle_ns,
            max_messages_factor=cls._SETTLED_FACTOR,
            max_bytes_factor=cls._SETTLED_FACTOR,
        )


class GossipFlap(ScriptedProperty):
    """On slow and lossy links, a member refutes each accusation at most once (the specification's layer B).

    Many probes fail there, so suspicions are legitimate, and old rumours keep arriving. The members
    must record `SwimIncarnationBumped`.
    """

    _observed_settle_times = 0

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        script.wait_briefly()
        # The probe timeout is unknown, so the delays span its usual range.
        delay_ns = cls.member.settle_ns // script.draw(st.sampled_from((100, 50, 200, 25)))
        loss_ppm = script.draw(st.sampled_from((300_000, 100_000, 20_000)))
        script.degrade_links(delay_ns=delay_ns, loss_ppm=loss_ppm, length_ns=3 * cls.member.settle_ns)
        script.settle()
        script.isolate(script.pick_peer(), cls.member.settle_ns // 2)  # adds rumours of death
        script.now_ns += 3 * cls.member.settle_ns // 2

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        # A member may raise its incarnation for other reasons while it joins.
        yield IncarnationRulesHold(
            window_start_ns=cls.member.settle_ns,
            window_end_ns=facts.scenario.duration_ns,
            dead_is_final=cls.member.dead_is_final,
        )


class NoHeadOfLineBlocking(ScriptedProperty):
    """Gossip does not hold up probes at the relay `Member.via` (the specification's layer A).

    A member of the largest cluster restarts, which causes much gossip. The others must stay Alive.
    """

    _looks_for_suspicions = True
    _uses_only_largest_cluster = True

    @classmethod
    def why_not_applicable(cls, member: Member) -> str | None:
        """Require a relay.

        :meta private:
        """
        return "it needs a relay; set `via` of the member" if member.via is None else None

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        script.wait_briefly()
        script.restart(script.pick_peer(), script.pick_length_ns((10, 50, 1), cls.member.settle_ns))


_ALL: Final = (
    OneLinkCut,
    ShortOutage,
    DeathIsDetected,
    LastSurvivor,
    PartitionHeals,
    RestartRejoins,
    DeathAfterOutage,
    PartitionAfterDeath,
    GossipFlap,
    TrafficIsBounded,
    NoHeadOfLineBlocking,
    Healthy,
    RandomFaults,
    NoFlap,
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
