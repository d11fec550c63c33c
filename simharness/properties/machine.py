"""The state machine: its rules inject faults and advance time, its invariants judge the run. A failure becomes a scenario file.

Rules act at the current time of the machine; only `advance` changes it. The run advances step by step. It gives the same records as
an uninterrupted run of the emitted scenario file.
"""

import re
import sys
from collections.abc import Callable
from operator import itemgetter
from typing import Any, ClassVar, Final

from hypothesis import Phase, Verbosity, event, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from simharness import registry
from simharness.checks.typo_hint import bounded_kind, recordable
from simharness.model.code_reference import load_reference
from simharness.model.errors import EngineAbort, InputError, choose
from simharness.model.execution import Limits
from simharness.model.fault_ends import LASTING, end_of, is_end
from simharness.model.mutations import Mutation, Triggered, kind_of, mutation_of
from simharness.model.scenario import Scenario, faults_of
from simharness.model.units import NS_PER_MS
from simharness.properties import session_options
from simharness.properties._hypothesis import BACKEND, draw_with_choices, enable_every_rule, rule_names
from simharness.properties.coverage import needs_observer
from simharness.properties.declared_assertions import Declared
from simharness.properties.effects import Effects
from simharness.properties.failures import Failure, raised
from simharness.properties.faults import FAULTS, Faults, faults
from simharness.properties.faults_after_events import aimable, triggered
from simharness.properties.judge_run import Example, ExampleResult, add_to_stats, judge_example
from simharness.properties.session_options import DEFAULT_MAX_EXAMPLES
from simharness.properties.shrinking import MachineOrigin, shrink_failure
from simharness.properties.simulation import Simulation
from simharness.properties.vacuity import EFFECT, Goals, goals_of_faults
from simharness.properties.validate_property import first_error
from simharness.run import Run
from simharness.scenario.emit import emit
from simharness.shrink.origin import Choices, Origin

_FAULTS_AT_ONCE: Final = 2
"""Faults between two steps of time: enough to make them overlap, and few enough that time advances."""

_MAX_AIMED: Final = 2
"""Rules that add faults after events, in one example. With more of them, a system never gets far enough to show a rare bug."""

_SPACINGS: Final = st.sampled_from((2, 4, 8, 16, 1_000))
"""`max_duration_ms` divided by the shortest time between faults. After few faults a system still works, and many overlap."""

_MIN_STEPS: Final = 8
"""The fewest steps of time in one example. Faults come between them."""

_UNTIL_OTHERS: Final = st.just(0)
"""A fault that lasts until another rule ends it, or until the quiet phase."""

_LASTING: Final = {str(fault.__struct_config__.tag) for fault in LASTING}
"""The kinds of faults that last until another mutation ends them."""

_ONE_IN_TWENTY: Final = st.sampled_from((False,) * 19 + (True,))


class Base:
    """A base scenario with a short repr, for the printed steps of a failing example."""

    def __init__(self, scenario: Scenario, choices: Choices = ()) -> None:
        self.scenario = scenario
        self.choices = choices
        """The choices from which the strategy drew it."""

    def __repr__(self) -> str:
        """Return a short description of its size."""
        kinds = "/".join(dict.fromkeys(peer.kind for peer in self.scenario.peers))
        return f"<{len(self.scenario.peers)} {kinds} peers, seed {self.scenario.seed}>"


@st.composite
def bases(draw: st.DrawFn, scenarios: st.SearchStrategy[Scenario]) -> Base:
    """Return base scenarios for a machine."""
    return Base(*draw_with_choices(draw, scenarios))


def _own(get: "Callable[[SimulationMachine], st.SearchStrategy[Any]]") -> st.SearchStrategy[Any]:
    """Return a strategy that the running machine provides."""
    return st.runner().flatmap(get)


def _fault(kind: str) -> Any:
    """Return the rule that injects faults of one kind."""

    def inject(self: "SimulationMachine", fault: Mutation, lasts_ms: int = 0) -> None:
        self._drawn_faults.append(fault)
        self.inject(fault, lasts_ms)

    inject.__name__, inject.__doc__ = kind, f"Inject a `{kind}` now (§5.5)."
    fault = _own(lambda machine: FAULTS[kind].draws(machine.faults, machine.run.fault_state, machine.run.now_ns))
    if kind not in _LASTING:
        drawn: Any = rule(fault=fault)
    else:
        drawn = rule(fault=fault, lasts_ms=_own(lambda machine: _UNTIL_OTHERS | machine.faults.duration_ms))
    return precondition(lambda self: not self._only_aimed and self.may(kind))(drawn(inject))


class SimulationMachine(RuleBasedStateMachine):
    """A property: a space of scenarios, the possible faults, the assertions that must hold, and a max_examples.

    Write a subclass, set the class attributes, and let pytest collect `TestX = X.TestCase`.
    """

    scenarios: ClassVar[st.SearchStrategy[Scenario]]
    """The peers and links, such as `meshes(...)`. A scenario may bring faults of its own, as those of `space(...)` do."""
    faults: ClassVar[Faults] = faults()
    """The faults that may be injected; see `faults`. Each example uses a subset."""
    assertions: ClassVar[tuple[Declared, ...]] = ()
    """The assertions that must hold: templates, checks, or assertions as in a scenario."""
    max_duration_ms: ClassVar[int | None] = None
    """The latest time for rules, before the quiet phase. With None, an example lasts as long as its scenario says."""
    step_ms: ClassVar[st.SearchStrategy[int]] = st.sampled_from((5_000, 50, 100, 200, 500, 1_000, 2_000))
    """The duration of one `advance`, at most an eighth of `max_duration_ms`. The first example takes the first value."""
    quiet_ms: ClassVar[int] = 0
    """The length of the quiet phase at the end of an example: all faults end, then time passes. 0 for none."""
    max_examples: ClassVar[int] = DEFAULT_MAX_EXAMPLES
    """The number of examples, before the profile scales it."""
    max_steps: ClassVar[int] = 40
    """The most rules in one example."""
    max_dispatches: ClassVar[int] = 500_000
    """The most dispatches in one example. An example with more fails."""
    max_pending: ClassVar[int] = 10_000
    """The most queued entries in one example. An example with more fails."""
    requires: ClassVar[tuple[str, ...] | None] = None
    """Counters that must be non-zero with `--sim-coverage`. None means the kinds of `faults` and the events of `after_events`."""
    name: ClassVar[str] = ""
    """The property's name in reports; made from the class name if empty."""

    run: Simulation
    _is_scripted = False
    """Whether the drawn scenario is the whole example, with its own length, faults and snapshots. Steps only check it."""

    def __init_subclass__(cls) -> None:
        """Set the name and the Hypothesis settings of the class, and keep only the fault rules that it can use.

        Raises:
            TypeError: If an attribute is misspelt or has a wrong type (`validate_property`).
        """
        super().__init_subclass__()
        slip = first_error(cls, SimulationMachine)
        if slip is not None:
            raise TypeError(f"{cls.__module__}.{cls.__qualname__}: {slip}")
        if "name" not in cls.__dict__:
            cls.name = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).lower()
        for kind in FAULTS:
            if getattr(cls, kind, None) in (None, _RULES[kind]):
                setattr(cls, kind, _RULES[kind] if kind in cls.faults.kinds else None)
        if cls.after_event in (None, _AFTER_EVENT):
            is_aimed = cls.faults.events is not None and cls.faults.kinds
            cls.after_event = _AFTER_EVENT if is_aimed else None  # type: ignore[method-assign, assignment]  # None removes a rule
        rules = rule_names(cls)
        cls._is_scripted = cls.max_duration_ms is None and rules == {"advance", "idle", "snapshot"}
        cls.TestCase.machine = cls  # type: ignore[attr-defined]  # the plugin uses it to recognise the test of a machine
        cls.TestCase.settings = property(lambda _: machine_settings(cls))  # type: ignore[assignment]  # read when the test runs

    def __init__(self) -> None:
        super().__init__()
        enable_every_rule(self)
        self._session = session_options.current()
        self._stats = self._session.stats(self.name)
        self._delays = Effects()
        self._enabled: tuple[str, ...] = ()
        self._only_aimed = False
        self._faults_now = self._aimed = 0
        self._last_ns = self._spacing_ns = self._next_fault_ns = 0
        self._ends: list[tuple[int, Mutation]] = []
        """When lasting faults end, the next one first."""
        self._drawn_faults: list[Mutation] = []
        """The faults of the built-in rules."""
        self._snapped_at_ns = -1
        self._goals: Goals = {}
        self._again = self._concluded = False
        self._outer_error = sys.exc_info()[1]

    # --- rules -----------------------------------------------------------------------------------------------------

    @initialize(
        base=_own(lambda machine: bases(machine.scenarios)),
        enabled=_own(lambda machine: machine.faults.subsets()),
        only_aimed=_own(lambda machine: st.just(value=False) if machine.faults.events is None else st.booleans()),
        spacing=_SPACINGS,
        again=_ONE_IN_TWENTY,
    )
    def begin(
        self, *, base: Base, enabled: tuple[str, ...], again: bool, spacing: int = 1_000, only_aimed: bool = False
    ) -> None:
        """Start a run of a drawn scenario with a drawn subset of the faults, in half of the examples only after events."""
        stats = self._stats
        self._again = again or self._session.options.twice or stats.diverged or stats.examples == 0
        self._base, self._enabled = base, enabled
        scenario, max_ms = base.scenario, self.max_duration_ms
        self._last_ns = scenario.duration_ns if max_ms is None else max_ms * NS_PER_MS
        self._spacing_ns = self._last_ns // spacing
        scripted = [kind_of(mutation_of(fault)) for fault in faults_of(scenario)]
        delays = self._delays if needs_observer((*enabled, *scripted)) or self.quiet_ms else None
        kinds, exposed = self._session.kinds, self.faults.peers
        self.run = Simulation(scenario, kinds, self.assertions, delays, self._limits, exposed)
        self._goals = goals_of_faults(self.faults, self.run.fault_state) | ({EFFECT: False} if scripted else {})
        self._only_aimed = only_aimed and any(aimable(kind, self.run.fault_state) for kind in enabled)
        self._next_fault_ns = 0 if self._only_aimed else self._spacing_ns

    @precondition(lambda self: self.now_ns < self._last_ns)
    @rule(ms=_own(lambda machine: st.just(machine._last_ns) if machine._is_scripted else machine.step_ms))  # noqa: SLF001  # its own class
    def advance(self, ms: int) -> None:
        """Let time pass."""
        self._faults_now = 0
        step_ns = min(ms * NS_PER_MS, self._last_ns // _MIN_STEPS)
        self._guarded(lambda: self._advance(min(self.now_ns + step_ns, self._last_ns)))
        if self._only_aimed and self.now_ns >= self._last_ns // 4 and not self.run.event_counts:
            self._only_aimed = False  # else hosts that record nothing would have no fault in half of the examples

    @precondition(lambda self: not self._is_scripted and self._snapped_at_ns < self.now_ns < self._last_ns)
    @rule()
    def snapshot(self) -> None:
        """Take a snapshot of every live host now."""
        self._snapped_at_ns = self.now_ns
        self.run.snapshot(self.now_ns)

    @precondition(lambda self: self.now_ns >= self._last_ns)
    @rule()
    def idle(self) -> None:
        """Do nothing. Hypothesis needs a possible rule after the latest time too."""

    @precondition(lambda self: self._aimable)
    @rule(fault=_own(lambda self: triggered(self._aimable, self.faults, self.run.fault_state, self.run)))
    def after_event(self, fault: tuple[Triggered, ...]) -> None:
        """Inject a fault that follows an event."""
        self._count_fault()
        self._aimed += 1
        self.run.inject_after(*fault)

    @property
    def _aimable(self) -> tuple[str, ...]:
        """The fault kinds that an event may trigger now."""
        events = self.faults.events
        if events is None or not (events or self.run.event_counts) or self._aimed >= _MAX_AIMED:
            return ()
        return tuple([kind for kind in self._enabled if self.may(kind) and aimable(kind, self.run.fault_state)])

    # --- what rules and subclasses use -----------------------------------------------------------------------------

    @property
    def now_ns(self) -> int:
        """The current time of the machine."""
        return self.run.now_ns

    @property
    def _limits(self) -> Limits:
        return limits_of(self)

    def may(self, kind: str) -> bool:
        """Tell whether this example uses a fault kind and such a fault makes sense now."""
        if kind not in self._enabled or self.now_ns >= self._last_ns:
            return False
        if self._faults_now >= _FAULTS_AT_ONCE or (not self._faults_now and self.now_ns < self._next_fault_ns):
            return False
        return FAULTS[kind].possible(self.run.fault_state)

    def inject(self, fault: Mutation, lasts_ms: int = 0) -> None:
        """Inject a mutation dated now. A lasting fault ends after `lasts_ms`; 0 leaves its end to other rules."""
        self._count_fault()
        self.run.inject(fault)
        if lasts_ms:
            self._ends = sorted([*self._ends, (self.now_ns + lasts_ms * NS_PER_MS, fault)], key=itemgetter(0))

    def _advance(self, to_ns: int) -> None:
        """Let time pass, and end the faults whose time is over."""
        while self._ends and self._ends[0][0] <= to_ns:
            at_ns, fault = self._ends.pop(0)
            self.run.advance(at_ns)
            if fault in self.run.fault_state.in_force:
                for end in end_of(fault, at_ns, self.run.base):
                    if kind_of(end) in self.faults.kinds:
                        self.run.inject(end)
        self.run.advance(to_ns)

    def _count_fault(self) -> None:
        self._faults_now += 1
        self._next_fault_ns = self.now_ns + self._spacing_ns

    # --- judging ---------------------------------------------------------------------------------------------------

    @invariant()
    def assertions_hold(self) -> None:
        """Fail as soon as an assertion has failed on the records so far."""
        if self.run.newly_failed() is not None:
            self._conclude(in_time=False)

    def teardown(self) -> None:
        """Finish and judge the example, unless it has failed already or Hypothesis has abandoned it."""
        try:
            self._end_example()
        finally:
            if hasattr(self, "run"):
                self.run.close()

    def _end_example(self) -> None:
        if not self._concluded and sys.exc_info()[1] is self._outer_error and hasattr(self, "run"):
            end_ns = self._last_ns if self.max_duration_ms is None else self.run.script_end_ns
            self._guarded(lambda: self._advance(max(self.now_ns, end_ns)))
            if self.quiet_ms:
                self._guarded(lambda: self.run.heal_all(self.quiet_ms * NS_PER_MS))
            self._conclude(in_time=True)

    def _guarded(self, step: Callable[[], object]) -> None:
        """Run a step, and report an abort of the engine as a failure."""
        __tracebackhide__ = True
        try:
            step()
        except EngineAbort as abort:
            self._judge(self._example(self.run.aborted(self.name, abort)))

    def _conclude(self, *, in_time: bool) -> None:
        """End the run and judge it."""
        __tracebackhide__ = True
        self._again |= not in_time
        self._guarded(lambda: self._judge(self._example(self.run.finish(self.name))))
        assert in_time, "what failed on a prefix has failed"

    def _example(self, run: Run) -> Example:
        return Example(run, self._delays, self._limits, self._goals | self.run.goals(run.scenario.duration_ns))

    def _judge(self, example: Example) -> None:
        __tracebackhide__ = True
        run, stats = example.run, self._stats
        if run.abort is None:
            stats.reruns += self._again
            stats.largest = max(stats.largest, (len(run.records), run.scenario), key=itemgetter(0))
        self._report(judge_example(example, self._session.kinds, twice=self._again, test_id=self._session.test_id))

    def _report(self, result: ExampleResult) -> None:
        """Add the run to the stats; raise its failure."""
        __tracebackhide__ = True
        self._concluded = True
        if result.failure is not None and emit(result.failure.scenario) in self._stats.shrunk:
            raise raised(self._shrunk(result.failure), self._session)  # Hypothesis repeats it; it counts once
        self._stats.examples += 1
        self._stats.virtual_ns += self.now_ns
        add_to_stats(self._stats, self.run.base.seed, result)
        self._note_bounds(result)
        for counter in result.counters:
            if counter in FAULTS:
                event(f"{counter} had an effect")
        if result.failure is not None:
            raise raised(self._shrunk(result.failure), self._session)
        self._session.observer.searching(
            self.name, self._session.options.profile.examples(self.max_examples), self._stats
        )

    def origin(self) -> Origin:
        """Return what this property could have drawn in place of the example.

        A subclass that injects faults or limits them by its own code may rely on its peers. Then these faults and the base stay.
        """
        base = self._base.scenario
        drawn = (*base.mutations, *self._drawn_faults)
        own = {kind_of(fault) for fault in self.run.mutations if not (fault in drawn or is_end(fault, base))}
        fixed = {*own, *[kind_of(mutation_of(fault)) for fault in faults_of(base)]}
        is_custom = own or type(self).may is not SimulationMachine.may
        return MachineOrigin(
            scenarios=self.scenarios,
            declared=self.assertions,
            choices=() if is_custom else self._base.choices,
            base=base,
            faults=replace(self.faults, kinds=tuple([kind for kind in self.faults.kinds if kind not in fixed])),
            is_whole=self.max_duration_ms is None,
            quiet_from_ns=self.run.quiet_from_ns,
        )

    def _shrunk(self, failure: Failure) -> Failure:
        """Report a failure at once, then return it with the smallest scenario that is found."""
        known, text = self._stats.shrunk, emit(failure.scenario)
        if text not in known:
            origin = self.origin()
            failure = replace(failure, scenario=origin.with_limits(failure.scenario))
            self._session.observer.failed(failure)
            shrinks = self._session.options.profile.shrinks
            known[text] = shrink_failure(failure, origin, self._session, self._limits) if shrinks else failure
        self._stats.failures[failure.kind] = small = known[text]
        return small  # type: ignore[no-any-return]

    def _note_bounds(self, result: ExampleResult) -> None:
        """Store the event kinds that a Pass has limited, and the kinds that the hosts may record, to find misspelt names (C10)."""
        named = [kind for verdict in result.verdicts if (kind := bounded_kind(verdict)) is not None]
        if named:
            tags = dict.fromkeys(peer.kind for peer in self.run.base.peers)
            known, complete = recordable(self._session.kinds.get(tag) for tag in tags)
            bounded = self._stats.bounded
            for kind in named:
                before, all_known = bounded.get(kind, ((), True))
                bounded[kind] = tuple(dict.fromkeys((*before, *known))), all_known and complete


_AFTER_EVENT: Final = SimulationMachine.after_event
_RULES: Final = {kind: _fault(kind) for kind in FAULTS}
"""A rule for each fault kind. A subclass may override them."""


def property_named(name: str) -> type[SimulationMachine]:
    """Return the property that a system has under a name.

    Raises:
        InputError: If there is none, or if it cannot be loaded.
    """
    system = registry.system_with("properties", choose(name, registry.names("properties"), what="property"))
    assert system is not None
    machine = load_reference(system.properties[name], field=f"property {name}")
    if not (isinstance(machine, type) and issubclass(machine, SimulationMachine)):
        rule = "must be a subclass of SimulationMachine"
        raise InputError(file=system.properties[name], field=f"property {name}", rule=rule)
    return machine


def limits_of(machine: SimulationMachine | type[SimulationMachine]) -> Limits:
    """Return the limits of one example of a machine."""
    return Limits(machine.max_dispatches, machine.max_pending)


def machine_settings(machine: type[SimulationMachine]) -> settings:
    """Return the Hypothesis settings of a machine under the session's profile."""
    options = session_options.current().options
    chosen = options.profile.options(machine.max_examples)
    phases = tuple([phase for phase in chosen["phases"] if phase is not Phase.shrink])  # `shrink_failure` shrinks
    seeded = {} if options.seed is None else {"database": None, "print_blob": False, "report_multiple_bugs": False}
    return settings(
        **{
            **chosen,
            **seeded,
            "phases": phases,
            "verbosity": Verbosity.quiet,
            "stateful_step_count": 1 + _MIN_STEPS if machine._is_scripted else machine.max_steps,  # noqa: SLF001  # of this module
        },
        backend=BACKEND,
    )


def required_counters(machine: type[SimulationMachine]) -> tuple[str, ...]:
    """Return the counters that `--sim-coverage` requires of a machine."""
    faults = machine.faults
    aimed = [f"event:{name}" for name in faults.events or ()]
    return (*faults.kinds, *aimed) if machine.requires is None else machine.requires
