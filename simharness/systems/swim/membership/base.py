"""The base classes of the membership properties, which derive a user's subclass from its `member`."""

from collections.abc import Iterator
from typing import ClassVar, Final

from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.extension import Assertion, AssertionTemplate, Facts
from simharness.scenario import SnapshotDecl
from simharness.search.coverage.goals import Goal, GoalKind, Goals
from simharness.search.faults.allowed import Faults, durations_up_to
from simharness.simulator.plugins.fault_classes import named_faults
from simharness.simulator.run import simulate
from simharness.systems.swim.assertions.cluster import Cluster
from simharness.systems.swim.assertions.events import SUSPECT, TRANSITION
from simharness.systems.swim.membership.expectations import Expectations
from simharness.systems.swim.membership.member import MIN_PEERS, Member
from simharness.systems.swim.membership.script import Script

_SNAPSHOTS_PER_SETTLE_TIME: Final = 10
_DEFAULT_FAULTS: Final = sim.faults()
_KINDS_WITH_KILLS: Final = (*_DEFAULT_FAULTS.kinds, sim.fault.PeerKill.kind, sim.fault.PeerResurrect.kind)
"""The default faults only restart a peer, which is too brief for its death to be detected."""
_REPORTS_SUSPECT: Final = Goal(
    GoalKind.PREMISE,
    "no member reported Suspect in a control run with a crash, so a false suspicion would go unnoticed. "
    f"Record a {TRANSITION} to Suspect. If a failed probe makes a peer Dead at once, set `has_suspect_state=False`",
)


class _BuiltInAssertions(AssertionTemplate, frozen=True):
    """The template of a property's own assertions, as opposed to those that a user adds."""


class MembershipProperty(sim.SimulationMachine):
    """A property that is configured by one attribute, `member`.

    The classes of this package are abstract. When a user subclasses one, `_configure` sets the
    attributes of `SimulationMachine`, and `_expect` is put before the user's `assertions`.
    """

    member: ClassVar[Member]
    _uses_only_largest_cluster: ClassVar[bool] = False
    _looks_for_suspicions: ClassVar[bool] = False
    """Whether its bugs show as a false suspicion, which is usually refuted before it becomes a death."""
    _reports_suspect: ClassVar[bool | None]
    """The result of the control run. None until the first example that needs it."""

    def __init_subclass__(cls) -> None:
        """Configure a user's subclass.

        Raises:
            TypeError: If it has no `member`, sets a derived attribute, or does not apply to its member.
        """
        # The abstract properties are those in the modules of this package.
        is_user_class = cls.__module__.rpartition(".")[0] != __package__
        has_valid_faults = isinstance(cls.faults, Faults)  # otherwise the base class raises the error
        if is_user_class and has_valid_faults:
            if mistake := cls._find_mistake():
                raise TypeError(f"{cls.__qualname__}: {mistake}")
            cls._configure()
        cls._reports_suspect = None
        # The base class reads what `_configure` has set, and validates `assertions` before we iterate over them.
        super().__init_subclass__()
        # An inherited template would use the parent's member.
        user_assertions = [item for item in cls.assertions if not isinstance(item, _BuiltInAssertions)]
        cls.assertions = (_BuiltInAssertions(cls._expect), *user_assertions)

    @classmethod
    def why_not_applicable(cls, member: Member) -> str | None:
        """Return why the protocol or its deployment makes this property pointless, or None.

        :meta private:
        """
        del member
        return None

    @classmethod
    def _find_mistake(cls) -> str | None:
        """Return what is wrong with a user's subclass, or None. `_configure` has not run yet."""
        if not isinstance(getattr(cls, "member", None), Member):
            return "set `member = membership.Member(KIND, settle_ms=...)`"
        mixins = [owner for owner in cls.__mro__ if not issubclass(owner, sim.SimulationMachine)]
        for name in ("scenarios", "max_duration_ms", "quiet_ms", "step_ms"):
            if any(name in vars(owner) for owner in (cls, *mixins)):
                return f"remove `{name}`, which is derived from `member`"
        return cls.why_not_applicable(cls.member)

    @classmethod
    def _configure(cls) -> None:
        raise NotImplementedError  # each subclass defines it

    @classmethod
    def _clusters(cls) -> st.SearchStrategy[sim.Scenario]:
        """Return a strategy for clusters without faults."""
        member = cls.member
        peers = member.max_peers if cls._uses_only_largest_cluster else sim.ints(MIN_PEERS, member.max_peers)
        return sim.meshes(member.kind, peers=peers, config=member.config, link=member.link, via=member.via)

    @classmethod
    def _with_duration(cls, cluster: sim.Scenario, end_ns: int) -> sim.Scenario:
        """Give a scenario its duration, and the state snapshots in which the bundled SWIM shows its views."""
        period_ns = cls.member.settle_ns // _SNAPSHOTS_PER_SETTLE_TIME
        snapshot_times = () if Cluster(cluster).reporters else range(period_ns, end_ns + 1, period_ns)
        snapshots = tuple([SnapshotDecl(at_ns=at_ns) for at_ns in snapshot_times])
        return replace(cluster, duration_ns=end_ns, snapshots=snapshots)

    def _check_premises(self, base: sim.Scenario) -> Goals:
        """Require that the members report Suspect, if the property is blind otherwise.

        A correct member may suspect no peer in any example, so a control run with a crash decides that.
        """
        cls = type(self)
        if not (cls._looks_for_suspicions and cls.member.has_suspect_state and Cluster(base).reporters):
            return {}
        if cls._reports_suspect is None:
            settle_ns = cls.member.settle_ns
            crash = sim.fault.PeerKill(at_ns=settle_ns, peer=base.peers[-1].id)
            control = replace(base, mutations=(crash,), duration_ns=2 * settle_ns)
            transitions = simulate(control, self._session.kinds, catch_abort=True).trace.of_kind(TRANSITION)
            cls._reports_suspect = any(transition.event.get("to") == SUSPECT for transition in transitions)
        return {_REPORTS_SUSPECT: cls._reports_suspect}

    @classmethod
    def _expect(cls, facts: Facts) -> Iterator[Assertion]:
        """Yield the assertions of one scenario. By default they are the claims about the views."""
        yield from Expectations(cls.member, facts).assertions()
        # A member that never reports a view makes the other assertions only Inconclusive, which a
        # search accepts if another example passes.
        for peer in Cluster(facts.scenario).reporters:
            yield sim.EventCount(event_kind=TRANSITION, peer=peer, min=1)


class RuleProperty(MembershipProperty):
    """A property whose faults come from the rules of the state machine and from the nemesis.

    A quiet phase follows the faults: time to recover, and one settle time in which the views are judged.
    """

    faults = replace(_DEFAULT_FAULTS, kinds=tuple([kind for kind in named_faults() if kind in _KINDS_WITH_KILLS]))
    max_examples = 20
    _chosen_faults: ClassVar[Faults] = faults
    """The faults as the user has set them, before `_configure` adapts them to the member."""
    _adapted_faults: ClassVar[Faults | None] = None
    """The result of that. A subclass that merely inherits it starts again from `_chosen_faults`."""
    _faults_from_settle_times: ClassVar[int]
    _faults_until_settle_times: ClassVar[int]

    @classmethod
    def _recovery_ms(cls) -> int:
        """Return how long the cluster may need once all faults have ended."""
        return cls.member.settle_ms

    @classmethod
    def _configure(cls) -> None:
        settle_ms = cls.member.settle_ms
        if cls.faults is not cls._adapted_faults:
            cls._chosen_faults = cls.faults
        faults = cls._chosen_faults
        if faults.duration_ms is _DEFAULT_FAULTS.duration_ms:
            faults = replace(faults, duration_ms=durations_up_to(2 * settle_ms))
        if cls._faults_from_settle_times:
            faults = faults.starting_at(max(faults.from_ms, cls._faults_from_settle_times * settle_ms))
        cls.faults = faults
        cls._adapted_faults = faults

        until_ms = cls._faults_until_settle_times * settle_ms
        cls.max_duration_ms = until_ms
        cls.quiet_ms = cls._recovery_ms() + settle_ms
        cls.step_ms = st.sampled_from([settle_ms // divisor for divisor in (2, 4, 10, 100)])
        cls.scenarios = cls._clusters().map(lambda cluster: cls._with_duration(cluster, until_ms * sim.NS_PER_MS))


class ScriptedProperty(MembershipProperty):
    """A property that draws its faults as part of the scenario.

    The shrinker can simplify those faults, but only into others that `_draw_faults` could draw.
    """

    max_examples = 10
    _observed_settle_times: ClassVar[int] = 2
    """How long the run lasts after its script: one settle time to recover, and one in which the views must stay right."""

    @classmethod
    def _find_mistake(cls) -> str | None:
        mistake = super()._find_mistake()
        if mistake is None and cls.faults.kinds:
            return "remove `faults`; only `RandomFaults` and `NoFlap` let you choose them"
        return mistake

    @classmethod
    def _configure(cls) -> None:
        @st.composite
        def scenarios(draw: st.DrawFn) -> sim.Scenario:
            cluster = draw(cls._clusters())
            script = Script(draw, cls.member, cluster)
            cls._draw_faults(script)
            end_ns = script.now_ns + cls._observed_settle_times * cls.member.settle_ns
            return cls._with_duration(replace(cluster, mutations=tuple(script.faults)), end_ns)

        cls.scenarios = scenarios()

    @classmethod
    def _draw_faults(cls, script: Script) -> None:
        """Add the faults of one scenario to `script`."""
        raise NotImplementedError  # each subclass defines it
