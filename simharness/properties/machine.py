"""The state machine: its rules inject faults, give commands and advance time; its invariants judge the run.

Rules act at the current time of the machine. The run advances step by step, and gives the same records as an uninterrupted run of
its scenario file. Hypothesis draws the steps. `teardown` ends each example, and turns any failure into a small scenario file.
"""

import re
import sys
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from operator import itemgetter
from pathlib import Path
from types import MappingProxyType
from typing import Any, ClassVar, Final, Self

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.errors import StopTest, UnsatisfiedAssumption
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from simharness import registry
from simharness.model.assertions import worst_outcome
from simharness.model.canonical_json import unwritable
from simharness.model.code_reference import load_reference
from simharness.model.errors import ArgumentError, EngineAbort, InputError, choose
from simharness.model.execution import Limits
from simharness.model.fault_ends import LASTING, end_of
from simharness.model.host import Answer
from simharness.model.kind import Kind
from simharness.model.mutations import GiveCommand, Mutation, Triggered, in_file, kind_of, mutation_of
from simharness.model.program_events import PROCESS_KINDS
from simharness.model.safe_repr import describe_exception, shown
from simharness.model.scenario import Scenario, faults_of
from simharness.model.units import NS_PER_MS
from simharness.properties import _hypothesis, session_options
from simharness.properties._hypothesis import Draws, Rules, composite, is_possible, rules_of
from simharness.properties.coverage import needs_observer
from simharness.properties.declared_assertions import Declared
from simharness.properties.effects import Effects
from simharness.properties.failures import of_verdicts
from simharness.properties.faults.after_events import aimable, triggered
from simharness.properties.faults.allowed import Faults
from simharness.properties.faults.kinds import FAULTS, MACHINE_FAULTS, faults_from_start, suited_to
from simharness.properties.faults.rounds import Rounds, has_rounds, plans
from simharness.properties.faults.state import FaultState
from simharness.properties.judge import Judge
from simharness.properties.judge_run import Example, run_example
from simharness.properties.read_only import Hosts
from simharness.properties.session_options import DEFAULT_MAX_EXAMPLES
from simharness.properties.settings import MIN_STEPS, Search, search_of, test_case_of
from simharness.properties.shrinking import MachineOrigin
from simharness.properties.simulation import Simulation
from simharness.properties.steps import (
    CHECK,
    TEARDOWN,
    Replayed,
    RulesHold,
    Step,
    StepError,
    is_step_error,
    one_line,
    reference_to,
)
from simharness.properties.strategies import pick
from simharness.properties.vacuity import CLAIM, EFFECT, Goals, can_fail, goals_of_faults
from simharness.properties.validate_property import first_error
from simharness.run import kinds_of, load

_FAULTS_AT_ONCE: Final = 2
"""Faults between two steps of time: enough to make them overlap, and few enough that time advances."""

_MAX_AIMED: Final = 2
"""Rules that add faults after events, in one example. With more of them, a system never gets far enough to show a rare bug."""

_SPACINGS: Final = st.sampled_from((2, 4, 8, 16, 1_000))
"""`max_duration_ms` divided by the shortest time between faults. After few faults a system still works, and many overlap."""

_UNTIL_OTHERS: Final = st.just(0)
"""A fault that lasts until another rule ends it, or until the quiet phase."""

_LASTING: Final = {str(fault.__struct_config__.tag) for fault in LASTING}
"""The kinds of faults that last until another mutation ends them."""

_ONE_IN_TWENTY: Final = st.sampled_from((False,) * 19 + (True,))


class _AssertionFailedError(AssertionError):
    """Ends the steps of an example in which an assertion has failed. `teardown` reports it."""


def _own(get: "Callable[[SimulationMachine], st.SearchStrategy[Any]]") -> st.SearchStrategy[Any]:
    """Return a strategy that the running machine provides."""
    return st.runner().flatmap(get)


@composite
def _at_most(draw: st.DrawFn, numbers: st.SearchStrategy[int], limit: int) -> int:
    """Cap a drawn number. With `numbers.map`, Hypothesis would validate a new strategy at each step."""
    return min(draw(numbers), limit)


def peers(kind: Kind | str | None = None) -> st.SearchStrategy[str]:
    """Return a strategy for the id of a peer, as the argument of a rule. The peer may be down.

    With `kind`, it draws only peers of that host kind.

    Example:
        >>> class Reads(Store):
        ...     @rule(client=sim.peers(CLIENT), key=st.sampled_from("xy"))
        ...     def read(self, client, key):
        ...         self.call(client, "get", key)
    """
    return _own(lambda machine: pick(SimulationMachine.peers(machine, kind)))


def _fault(kind: str) -> Any:
    """Return the rule that injects faults of one kind."""

    def inject(self: "SimulationMachine", fault: Mutation, lasts_ms: int = 0) -> None:
        self.inject(fault, lasts_ms)

    inject.__name__, inject.__doc__ = kind, f"Inject a `{kind}` now (§5.5)."
    fault = _own(lambda machine: FAULTS[kind].draws(machine.faults, machine.run.fault_state, machine.run.now_ns))
    if kind not in _LASTING:
        drawn: Any = rule(fault=fault)
    else:
        drawn = rule(fault=fault, lasts_ms=_own(lambda machine: _UNTIL_OTHERS | machine.faults.duration_ms))
    return precondition(lambda self: not (self._only_aimed or self._fault_rounds) and self.may(kind))(drawn(inject))


class SimulationMachine(RuleBasedStateMachine):
    """The base class of properties. A subclass declares scenarios, faults and checks, and pytest collects it.

    Set the class attributes. You may add rules, invariants and bundles as in any state machine of Hypothesis.

    Example:
        >>> class StoreIsLinearizable(sim.SimulationMachine):
        ...     scenarios = sim.meshes({SERVER: 1, CLIENT: 2})
        ...     faults = sim.faults(sim.PARTITION, sim.HEAL, sim.RESTART, peers=[SERVER])
        ...     assertions = (sim.linearizable,)
        ...
        ...     @rule(client=sim.peers(CLIENT), value=st.integers(0, 9))
        ...     def write(self, client, value):
        ...         self.call(client, "put", "x", value)
        ...
        ...     @rule(client=sim.peers(CLIENT))
        ...     def read(self, client):
        ...         self.call(client, "get", "x")
    """

    scenarios: ClassVar[st.SearchStrategy[Scenario]]
    """The peers and links, such as `sim.meshes` draws. A scenario may have its own faults, as those of `sim.space` do."""
    faults: ClassVar[Faults] = Faults()
    """The faults that may be injected; see `sim.faults`. Each example uses a subset. There are none unless given."""
    assertions: ClassVar[tuple[Declared, ...]] = ()
    """The assertions that must hold: templates, checks, or assertions as in a scenario."""
    max_duration_ms: ClassVar[int | None] = None
    """The latest time for rules, before the quiet phase. With None, an example lasts as long as its scenario says."""
    step_ms: ClassVar[st.SearchStrategy[int]] = st.sampled_from((5_000, 50, 100, 200, 500, 1_000, 2_000))
    """The duration of one `advance`, at most an eighth of the time for rules. The first example takes the first value."""
    quiet_ms: ClassVar[int] = 0
    """The length of the quiet phase at the end of an example: all faults end, then time passes. 0 for none."""
    max_examples: ClassVar[int] = DEFAULT_MAX_EXAMPLES
    """The number of examples, before the profile scales it."""
    max_steps: ClassVar[int] = 40
    """The maximum number of rules in one example."""
    max_dispatches: ClassVar[int] = 500_000
    """The maximum number of dispatches (ticks, deliveries, timers) in one example. An example with more fails."""
    max_pending: ClassVar[int] = 10_000
    """The maximum number of queued entries in one example. An example with more fails."""
    requires: ClassVar[tuple[str, ...] | None] = None
    """Counters that must be non-zero with `--sim-coverage`. None means the faults and events that `faults` names."""
    name: ClassVar[str] = ""
    """The property's name in reports; made from the class name if empty."""

    _run: Simulation | None = None
    _is_property = True
    _is_limited = False
    _is_scripted = False
    """Whether the drawn scenario is the whole example, with its own length, faults and snapshots. Steps only check it."""
    _own_settings: Mapping[str, Any] = MappingProxyType({})
    """What `@settings` has set, apart from the attributes above."""
    _search: Search
    _parts = Rules([], [], [])
    _own_code: tuple[Callable[..., Any], ...] = ()
    """The rules, invariants and `teardown` that a user wrote."""
    _factory: "partial[Any]"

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
        # A subclass with its own rule for a fault, or its own `may`, limits faults in a way that rounds do not know.
        cls._is_limited = cls.may is not SimulationMachine.may or any(
            getattr(cls, kind) not in (None, _RULES[kind]) for kind in FAULTS
        )
        cls._parts = parts = rules_of(cls)
        parts.rules.sort(key=lambda item: item.function.__name__ != "advance")  # the first example only lets time pass
        functions = [*[item.function for items in parts for item in items], cls.teardown]
        cls._own_code = tuple([function for function in functions if not _is_built_in(function)])
        cls._is_scripted = cls.max_duration_ms is None and not (cls.faults.kinds or cls._own_code)
        cls.TestCase = test_case_of(cls)  # type: ignore[assignment]  # in place of Hypothesis' descriptor

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        """Keep the arguments: shrinking builds the machine again."""
        machine = super().__new__(cls)
        machine._factory = partial(cls, *args, **kwargs)
        return machine

    def __init__(self) -> None:
        super().__init__()
        _hypothesis.choose_rules_with(self, self._choose_rule)
        self._session = session_options.current()
        self._delays = Effects()
        self._goals: Goals = {}
        # What the example has drawn.
        self._enabled: tuple[str, ...] = ()
        self._rules: list[Any] = []
        self._fault_rounds: Rounds | None = None
        self._only_aimed = self._again = False
        self._last_ns = self._spacing_ns = 0
        # The faults so far.
        self._faults_now = self._aimed = self._next_fault_ns = 0
        self._ends: list[tuple[int, Mutation]] = []
        """When lasting faults end, the next one first."""
        # The steps of the user's code.
        self._initializers = [item for item in self._parts.initializers if item.function in self._own_code]
        self._steps: list[Step] = []
        self._injected: list[Mutation] = []
        self._running = ""
        """The name of the user's function that is running."""
        self._open_step: tuple[Step, int] | None = None
        """The running step, and the index of its first choice."""
        self._snapped_at_ns = self._checked_at_ns = -1
        self._is_search = self._is_torn_down = False
        self._keep: Callable[[Example, Callable[[], MachineOrigin]], object] | None = None
        """In a sweep: takes the example in place of a verdict."""
        self._outer_error = sys.exc_info()[1]

    # --- what a user's rules and invariants call -------------------------------------------------------------------

    @property
    def run(self) -> Simulation:
        """The running simulation. `run.base` is its `Scenario`, and `run.event_counts` counts the events so far by kind.

        Raises:
            InputError: Before it has begun, and if it is assigned to.

        Example:
            >>> state.run.base.host_ids
            ('a', 'b', 'c', 'R')
        """
        if self._run is None:
            raise ArgumentError(f"{self.name}.__init__", "the run begins later; use a rule with `@initialize`")
        return self._run

    @run.setter
    def run(self, _value: object) -> None:
        raise ArgumentError(f"{self.name}.run", "is the running simulation; give your attribute another name")

    @property
    def now_ns(self) -> int:
        """The virtual time. Everything before it has happened, and nothing at it."""
        return self.run.now_ns

    @property
    def hosts(self) -> Mapping[str, Any]:
        """Read-only views of the hosts, by peer id. A peer that is killed is missing.

        Example:
            >>> class OneFilePerKey(Store):
            ...     @invariant()
            ...     def no_temporary_files(self):
            ...         assert "x.tmp" not in self.hosts["a"].disk.list()
        """
        return Hosts(self.run.running_hosts())

    def peers(self, kind: Kind | str | None = None) -> tuple[str, ...]:
        """Return the ids of the peers of a host kind, or of all peers, whether they are up or down.

        Raises:
            InputError: If the example has no peer of this kind.

        Example:
            >>> state.peers(CLIENT)
            ('b', 'c')
        """
        tag, declared = kind.kind_tag if isinstance(kind, Kind) else kind, self.run.base.peers
        ids = tuple([peer.id for peer in declared if tag in (None, peer.kind)])
        if not ids:
            rule = f"no peer has the kind {tag}; choose from {', '.join(dict.fromkeys(peer.kind for peer in declared))}"
            raise ArgumentError(f"{self.name}.peers", rule)
        return ids

    def call(self, peer: str, call: str, key: Any = None, argument: Any = None, *, timeout_ms: int = 2_000) -> Answer:
        """Give a peer a command, and let virtual time pass until it answers. See `submit` and `wait`.

        Example:
            >>> state.call("b", "put", "x", 7).ok
            True
            >>> state.call("c", "get", "x").result
            7
        """
        # Through the class: a user's rule may be called `submit` or `wait`.
        number = SimulationMachine.submit(self, peer, call, key, argument)
        return SimulationMachine.wait(self, number, timeout_ms=timeout_ms)

    def submit(self, peer: str, call: str, key: Any = None, argument: Any = None) -> int:
        """Give a peer a `Command` now, and return its id without waiting. So several commands can be concurrent.

        The command and its answer are an operation of the history that `linearizable` judges. A peer that is down loses it.

        Args:
            peer: Its id.
            call: The name of the operation, such as `put`.
            key: The object of the operation, as a JSON value without floats.
            argument: Its argument, also such a value.

        Raises:
            InputError: If the peer is unknown or takes no commands, or if JSON cannot express a value.

        Example:
            >>> writes = [state.submit("b", "put", "x", 1), state.submit("c", "put", "x", 2)]
            >>> [state.wait(write).outcome for write in writes]
            ['ok', 'ok']
        """
        state = self.run.fault_state
        if peer not in state.peers:
            rule = f"{shown(peer)} is not a peer; choose from {', '.join(state.peers)}"
        elif not state.accepts("command", peer):
            rule = f'the kind of {peer} takes no commands; a kind whose hosts handle `sim.Command` has "command" in `accepts`'
        elif type(call) is not str:
            rule = f'the name of a command is text, not {shown(call)}; write `self.call(peer, "put", key, argument)`'
        elif (reason := unwritable({"key": key, "argument": argument})) is not None:
            rule = (
                f"{reason}. Draw text, booleans, integers with bounds, lists and dictionaries; write bytes as `.hex()`"
            )
        else:
            command = GiveCommand(at_ns=self.now_ns, peer=peer, call=call, key=in_file(key), argument=in_file(argument))
            self._inject(command)
            return len(self.run.mutations) - 1
        raise ArgumentError(f"{self.name}.command", rule)

    def wait(self, command: int, *, timeout_ms: int = 2_000) -> Answer:
        """Let virtual time pass until the command with this id has its answer, and return that.

        After `timeout_ms` the outcome is `unknown`: the command may still take effect. Faults go on meanwhile.

        Raises:
            InputError: If no command has this id.
        """
        given = self.run.mutations[command] if command in range(len(self.run.mutations)) else None
        if not isinstance(given, GiveCommand):
            raise ArgumentError(f"{self.name}.wait", f"{shown(command)} is not an id that `submit` has returned")
        deadline_ns = self.now_ns + timeout_ms * NS_PER_MS
        while command not in self.run.answers and self.now_ns < deadline_ns:
            next_ns = min([self.run.next_ns, *[at_ns for at_ns, _ in self._ends]])
            self._advance(min(deadline_ns, (next_ns // NS_PER_MS + 1) * NS_PER_MS))  # round times read better in a file
        answer = self.run.answers.get(command, Answer(command, outcome="unknown"))
        goal = f"answer:{given.call}"
        self._goals[goal] = self._goals.get(goal, False) or answer.ok
        return answer

    def may(self, kind: str) -> bool:
        """Tell whether this example uses a fault kind and such a fault makes sense now. Override it to limit the faults.

        Example:
            >>> class CalmStart(Store):
            ...     faults = sim.faults(sim.RESTART)
            ...
            ...     def may(self, kind):
            ...         return self.now_ns >= 2 * S and super().may(kind)
        """
        if not self._is_search:  # the limits below depend on the draws of a search
            return kind in self.faults.kinds and FAULTS[kind].possible(self.run.fault_state)
        if kind not in self._enabled or self.now_ns >= self._last_ns:
            return False
        if self._faults_now >= _FAULTS_AT_ONCE or (not self._faults_now and self.now_ns < self._next_fault_ns):
            return False
        # When steps are repeated, the faults of an instant come first. So they do here.
        is_after_step = bool(self._injected) and self._injected[-1].at_ns == self.now_ns
        return not is_after_step and FAULTS[kind].possible(self.run.fault_state)

    def inject(self, fault: Mutation | Triggered, lasts_ms: int = 0) -> None:
        """Inject a fault dated now or later, from a rule. A lasting fault ends after `lasts_ms`; 0 leaves its end to other rules.

        Example:
            >>> class Outages(Store):
            ...     @rule()
            ...     def outage(self):
            ...         self.inject(mutations.PeerKill(at_ns=self.now_ns, peer="a"), lasts_ms=500)
            >>> state = Outages.from_file("kv.toml")
            >>> state.outage()
            >>> state.call("b", "get", "x").ok, state.call("b", "get", "x").ok
            (False, True)
        """
        self._count_fault()
        if isinstance(fault, Triggered):
            if self._running:
                rule = "a rule cannot add a fault that follows an event; use `sim.after_events` in `faults`"
                raise ArgumentError(f"{self.name}.inject", rule)
            self.run.inject_after(fault)
            return
        self._inject(fault)
        if lasts_ms:
            self._ends = sorted([*self._ends, (fault.at_ns + lasts_ms * NS_PER_MS, fault)], key=itemgetter(0))

    @classmethod
    def from_file(cls, file: str | Path) -> Self:
        """Return a machine on the peers of a scenario file, without its faults. The report of a failure begins with this call.

        The invariants are checked after each rule and each `advance`.

        Raises:
            ScenarioError: If the file is wrong.

        Example:
            >>> state = Store.from_file("kv.toml")
            >>> answers = state.call("b", "put", "x", 7), state.call("c", "get", "x")
            >>> state.judge()
        """
        scenario, machine = load(file), cls()
        claims = tuple([claim for claim in scenario.assertions if not isinstance(claim, RulesHold)])
        machine._start(replace(scenario, mutations=(), triggered=()), claims)
        for name in ("advance", *[item.function.__name__ for item in (*cls._parts.rules, *machine._initializers)]):
            if name == "advance" or any(function.__name__ == name for function in cls._own_code):
                setattr(machine, name, partial(machine._step_by_hand, name))
        machine._step_by_hand("advance", ms=0)
        return machine

    def _step_by_hand(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        """Run a rule and then the invariants, as a search does. `note`, `event` and `assume` need a context."""
        step = partial(getattr(type(self), name), self, *args, **kwargs)
        if self._running:  # a rule calls another
            return step()
        with _hypothesis.aimed_draws():
            self._running = name
            try:
                result = step()
                self._initializers = [item for item in self._initializers if item.function.__name__ != name]
                self.check_invariants()
            finally:
                self._running = ""
        return result

    def judge(self) -> None:
        """End a run that began with `from_file`, and check the assertions of the file.

        Raises:
            AssertionError: If an assertion of the file fails.
        """
        if self.run.abort is not None:
            raise self.run.abort
        run = self.run.finish(self.name)
        failure = of_verdicts(run.verdicts, run.records, property_name=self.name, scenario=run.scenario)
        assert failure is None, failure.headline

    # --- the built-in rules ----------------------------------------------------------------------------------------

    @initialize()
    def _begin(self) -> None:
        """Draw a scenario and a subset of the faults, and start the run. Faults come at drawn times, after events, or in rounds."""
        draws = _hypothesis.current_draws()
        self.teardown = self._end_example  # type: ignore[method-assign]  # so a subclass need not call `super().teardown()`
        self._base, self._base_choices = draws.with_choices(self.scenarios)
        suited = self._suited_faults()
        in_rounds = has_rounds(suited, self._base) and not self._is_limited and draws(st.booleans())
        self._enabled = suited.kinds if in_rounds else draws(suited.subsets())
        only_aimed = not in_rounds and self.faults.events is not None and draws(st.booleans())
        spacing, self._again = draws(_SPACINGS), draws(_ONE_IN_TWENTY)
        self._rules = draws(self._subsets_of_rules())
        scenario, max_ms = self._base, self.max_duration_ms
        self._last_ns = scenario.duration_ns if max_ms is None else max_ms * NS_PER_MS
        scripted = [kind for fault in faults_of(scenario) if (kind := kind_of(mutation_of(fault))) in FAULTS]
        is_observed = needs_observer((*self._enabled, *scripted)) or self.quiet_ms or self._own_code
        self._start(scenario, self.assertions, self._delays if is_observed else None)
        self._is_search = True
        claims = self._own_claims()
        self._goals = goals_of_faults(self.faults, self.run.fault_state) | ({EFFECT: False} if scripted else {})
        self._goals |= {f"step:{name}": False for name in claims} | {CLAIM: bool(claims)}
        self._spacing_ns = self._last_ns // spacing
        self._only_aimed = only_aimed and any(aimable(kind, self.run.fault_state) for kind in self._enabled)
        self._next_fault_ns = 0 if self._only_aimed else self._spacing_ns
        if in_rounds:
            self._fault_rounds = Rounds(draws(plans(suited, self._last_ns)), self.run, self._last_ns)
        has_program = any(peer.kind in PROCESS_KINDS for peer in scenario.peers)
        for kind in [kind for kind in MACHINE_FAULTS if has_program and kind in self._enabled]:
            for fault in draws(faults_from_start(kind, self.faults, self.run.fault_state, self._last_ns)):
                self.run.inject(fault)

    @precondition(lambda self: self.now_ns < self._last_ns)
    @rule(ms=_own(lambda machine: machine._steps_of_time()))  # noqa: SLF001  # its own class
    def advance(self, ms: int, ns: int = 0) -> None:
        """Let `ms` milliseconds and `ns` nanoseconds of virtual time pass. This is a built-in rule; your rules may call it too.

        Raises:
            InputError: If the time is negative.
        """
        if ms < 0 or ns < 0:
            raise ArgumentError(f"{self.name}.advance", f"time never goes back: {ms} ms")
        self._advance(self.now_ns + ms * NS_PER_MS + ns)
        if self._only_aimed and self.now_ns >= self._last_ns // 4 and not self.run.event_counts:
            self._only_aimed = False  # else hosts that record nothing would have no fault in half of the examples
        if self._fault_rounds and self.now_ns >= self._last_ns // 2 and not self._fault_rounds.has_begun:
            self._fault_rounds = None  # no two servers talk to each other

    @precondition(lambda self: not self._is_scripted and self._snapped_at_ns < self.now_ns < self._last_ns)
    @rule()
    def snapshot(self) -> None:
        """Take a snapshot of every live host now, for checks and reports. This is a built-in rule.

        Example:
            >>> state.advance(100)
            >>> state.snapshot()
        """
        self._snapped_at_ns = self.now_ns
        self.run.snapshot(self.now_ns)

    @precondition(lambda self: self.now_ns >= self._last_ns)
    @rule()
    def idle(self) -> None:
        """Do nothing. Hypothesis needs a possible rule after the latest time too.

        :meta private:
        """

    @precondition(lambda self: self._aimable)
    @rule(fault=_own(lambda self: triggered(self._aimable, self.faults, self.run.fault_state, self.run)))
    def after_event(self, fault: tuple[Triggered, ...]) -> None:
        """Inject a fault that follows an event.

        :meta private:
        """
        self._count_fault()
        self._aimed += 1
        self.run.inject_after(*fault)

    @property
    def _aimable(self) -> tuple[str, ...]:
        """The fault kinds that an event may trigger now."""
        events = self.faults.events
        if events is None or self._fault_rounds or not (events or self.run.event_counts) or self._aimed >= _MAX_AIMED:
            return ()
        return tuple([kind for kind in self._enabled if self.may(kind) and aimable(kind, self.run.fault_state)])

    @invariant(check_during_init=True)
    def assertions_hold(self) -> None:
        """End the example as soon as the records so far decide that a safety assertion or a safety check fails.

        :meta private:
        """
        if self._is_search and self._keep is None and self.run.newly_failed() is not None:
            raise _AssertionFailedError

    def _start(self, scenario: Scenario, declared: tuple[Declared, ...], delays: Effects | None = None) -> None:
        self._run = Simulation(scenario, self._session.kinds, declared, delays, limits_of(self), self.faults.peers)

    def _suited_faults(self) -> Faults:
        if not self.faults.is_default:
            return self.faults
        return suited_to(
            self.faults, FaultState(self._base, kinds_of(self._base, self._session.kinds), self.faults.peers)
        )

    def _steps_of_time(self) -> st.SearchStrategy[int]:
        longest_ms = -(-min(self._last_ns // MIN_STEPS or 1, self._last_ns - self.now_ns) // NS_PER_MS)
        return st.just(longest_ms) if self._is_scripted else _at_most(self.step_ms, longest_ms)

    def _subsets_of_rules(self) -> st.SearchStrategy[list[Any]]:
        """Return the rules of one example. Half of the examples lack some of the user's: a queue overflows only without `get`."""
        every = self._parts.rules
        own = [item for item in every if item.function in self._own_code]
        if len(own) <= 1:
            return st.just(every)
        left_out = st.lists(pick(own), min_size=1, max_size=len(own) - 1)
        return st.just(every) | left_out.map(lambda gone: [item for item in every if item not in gone])

    @classmethod
    @cache
    def _own_claims(cls) -> tuple[str, ...]:
        """Return the names of the user's functions that can fail. A function that they call may be defined after the class."""
        return tuple([function.__name__ for function in cls._own_code if can_fail(function, cls)])

    def _inject(self, mutation: Mutation) -> None:
        self.run.inject(mutation)
        if self._running:
            self._injected.append(mutation)

    def _advance(self, to_ns: int) -> None:
        """Let time pass, and end the faults whose time is over."""
        if to_ns > self.now_ns:
            self._faults_now = 0
        advance = (self._fault_rounds or self.run).advance
        while self._ends and self._ends[0][0] <= to_ns:
            at_ns, fault = self._ends.pop(0)
            advance(at_ns)
            if fault in self.run.fault_state.in_force:
                is_own = fault in self._injected
                for end in end_of(fault, at_ns, self.run.base):
                    if is_own or not self._is_search or kind_of(end) in self.faults.kinds:
                        self.run.inject(end)
                        self._injected += [end] if is_own else []
        advance(max(self.now_ns, to_ns))

    def _count_fault(self) -> None:
        self._faults_now += 1
        self._next_fault_ns = self.now_ns + self._spacing_ns

    # --- steps -----------------------------------------------------------------------------------------------------

    def _choose_rule(self, draws: Draws) -> tuple[Any, dict[str, Any]]:
        """Draw the next rule and its arguments, for Hypothesis' loop."""
        if not self._is_search:
            return _BEGIN, {}
        if self._initializers:
            chosen = draws.pick(self._initializers)
            self._initializers.remove(chosen)
        else:
            possible = [item for item in self._rules if is_possible(self, item)]
            chosen = draws.pick([item for item in possible if item.function.__name__ != "idle"] or possible)
        first_choice = len(draws.choices) if chosen.function in self._own_code else None
        arguments = _hypothesis.draw_arguments(draws, chosen)
        if first_choice is not None:
            self._open(chosen.function.__name__, first_choice)
        return chosen, arguments

    def _open(self, name: str, first_choice: int | None = None) -> None:
        """Begin a step of the user's code."""
        first = len(_hypothesis.current_draws().choices) if first_choice is None else first_choice
        self._open_step = Step(self.now_ns, name), first
        self._enter(name)

    def _enter(self, name: str) -> None:
        self._running = name
        if f"step:{name}" in self._goals:
            self._goals[f"step:{name}"] = True

    def _close_step(self) -> None:
        if self._open_step is not None:
            step, first = self._open_step
            self._steps.append(step._replace(choices=_hypothesis.current_draws().choices[first:], end_ns=self.now_ns))
        self._open_step, self._running = None, ""

    def check_invariants(self, *_arguments: object) -> None:
        """Check the invariants whose preconditions hold. Hypothesis calls this after each step.

        Raises:
            InputError: If an invariant returns a value, which nothing would check.

        :meta private:
        """
        if not hasattr(self, "_session"):
            raise ArgumentError(f"{self.name}.__init__", "must call `super().__init__()`")
        if self._run is None:
            return
        if self.run.abort is not None:  # a rule has caught it
            raise self.run.abort
        # After a built-in step that lets no time pass, the hosts are as before.
        is_news = self._open_step is not None or self._checked_at_ns < self.now_ns or not self._is_search
        for item in self._parts.invariants:
            is_own = item.function in self._own_code
            if (is_own and not is_news) or (self._initializers and not item.check_during_init):
                continue
            if is_own and self._is_search and self._open_step is None:
                self._open(CHECK)
            self._running = item.function.__name__ if is_own else ""
            if is_possible(self, item):
                self._enter(self._running)
                self._refuse_result(item.function.__name__, item.function(self))
        self._checked_at_ns = self.now_ns
        self._close_step()

    def _refuse_result(self, name: str, result: object) -> None:
        if isinstance(result, Coroutine | Generator):
            result.close()
            raise ArgumentError(f"{self.name}.{name}", "is async or yields, so it never runs; write a plain `def`")
        if result is not None:
            rule = f"returns {shown(result)}, which nothing checks; write `assert ...`"
            raise ArgumentError(f"{self.name}.{name}", rule)

    def _replay(self, scenario: Scenario, steps: Sequence[Step], draws: Draws, notes: list[str]) -> Replayed:
        """Take given steps under the faults of a scenario; see `steps.replay`."""
        draws.serve(self)
        try:
            self._start(scenario, ())
        except EngineAbort as abort:
            return Replayed(
                replace(scenario, assertions=()), (), (), left_out=f"the run of the steps is aborted: {abort}"
            )
        left_out, error, is_valid = [], None, True
        try:
            self._check_between_steps(draws, notes)
            for step in steps:
                self._advance(step.at_ns)
                if step.rule != CHECK:
                    self._check_between_steps(draws, notes)
                if step.rule != CHECK or self._checked_at_ns < self.now_ns:
                    left_out += self._repeat(step, draws, notes)
            self._advance(scenario.duration_ns)
        except EngineAbort as abort:
            left_out.append(f"the run of the steps is aborted: {abort}")
        except (StopTest, UnsatisfiedAssumption):
            left_out, is_valid = ["`assume` or a strategy rejects the steps"], False
        except BaseException as raised_error:
            if not (self._running and is_step_error(raised_error)):
                raise
            error = StepError(self._running, raised_error)
        finally:
            self._clean_up()
        return Replayed(
            scenario=replace(self.run.scenario(scenario.name), assertions=()),
            steps=tuple(self._steps),
            injected=tuple([mutation for mutation in self._injected if mutation in self.run.mutations]),
            error=error,
            left_out=left_out[0] if left_out else "",
            is_valid=is_valid,
            functions=tuple([item.function.__name__ for part in self._parts for item in part]),
            dispatches=self.run.dispatches,
        )

    def _check_between_steps(self, draws: Draws, notes: list[str]) -> None:
        """Check the invariants at the start and after a pause, as a search does. They may remember what they have seen."""
        if self._checked_at_ns < self.now_ns:
            self._repeat(Step(self.now_ns, CHECK), draws, notes)
            self._steps.pop()  # it has passed, and needs no line of its own

    def _repeat(self, step: Step, draws: Draws, notes: list[str]) -> list[str]:
        """Take one given step; return how it differs from what was given."""
        candidates = self._initializers or self._parts.rules
        chosen = next((item for item in candidates if item.function.__name__ == step.rule), None)
        if step.rule not in (CHECK, TEARDOWN) and (chosen is None or not is_possible(self, chosen)):
            return [
                f"the step {step.rule} is left out: the property has no such rule now, or its precondition is false"
            ]
        draws.aim(step.choices)
        at_ns, first, code = self.now_ns, len(draws.choices), list[str]()
        drawn, known = list[tuple[int, str]](), len(self.names_list)
        arguments = {} if chosen is None else _hypothesis.draw_arguments(draws, chosen, drawn)
        try:
            self._running = step.rule
            if chosen is not None:
                self._initializers = [item for item in self._initializers if item is not chosen]
                _hypothesis.run_rule(self, chosen, arguments, code)
            if step.rule == TEARDOWN:
                self._is_torn_down = True
                self.teardown()
            else:
                self.check_invariants()
        finally:
            text = one_line(code[0]) if code else f"state.{step.rule}()"
            choices, made = draws.choices[first:], tuple(self.names_list[known:])
            used = tuple([(index - first, name) for index, name in drawn if index >= first])
            self._steps.append(Step(at_ns, step.rule, choices, text, self.now_ns, tuple(notes), made, used))
            notes.clear()
        self._running = ""
        # Arguments that are built from the values of bundles change with the answers of the system.
        is_same = not step.code or (
            choices == step.choices if known else step.code.partition("state.")[2] == text.partition("state.")[2]
        )
        return [] if is_same else [f"the step {step.code} is now {text}; let the property write the file again"]

    def _clean_up(self) -> None:
        """Close the hosts. The user's `teardown` frees what the rules hold; after a failure it claims nothing."""
        with suppress(EngineAbort):  # the run has reported it, or an earlier failure comes first
            self.run.close()
        if not self._is_torn_down:
            self._is_torn_down = True
            self.run.refuse_steps()
            try:
                type(self).teardown(self)
            except BaseException as error:
                if not (is_step_error(error) or isinstance(error, EngineAbort)):
                    raise

    # --- judging ---------------------------------------------------------------------------------------------------

    def _end_example(self) -> None:
        """Take the last steps and judge the example. Hypothesis calls this in a `finally`, so it also sees the error of a step."""
        __tracebackhide__ = True
        del self.teardown  # a cycle of references
        error = sys.exc_info()[1]
        if self._run is None:
            if isinstance(error, EngineAbort):  # a host cannot be built
                start = replace(
                    self._base, name=self.name, duration_ns=1, mutations=(), triggered=(), snapshots=(), assertions=()
                )
                self._finish(run_example(start, self._session.kinds, limits_of(self)))
            return
        try:
            if error is self._outer_error:
                try:
                    self._take_last_steps()
                except BaseException as last_error:
                    self._conclude(last_error)
                    raise
                error = None
            self._conclude(error)
        finally:
            self._clean_up()

    def _take_last_steps(self) -> None:
        self._advance(self._last_ns if self.max_duration_ms is None else 0)
        self._fault_rounds = None  # else they would add faults while the last ones begin
        self._advance(self.run.script_end_ns)
        if self.quiet_ms:
            self._ends.clear()
            self.run.heal_all(self.quiet_ms * NS_PER_MS)
        if self._own_code:
            self.check_invariants()
        if type(self).teardown in self._own_code:
            self._is_torn_down = True
            self._open(TEARDOWN)
            self._refuse_result(TEARDOWN, self.teardown())  # type: ignore[func-returns-value]  # a user's may return one

    def _conclude(self, error: BaseException | None) -> None:
        """Judge the example, unless an error has ended it that is not a failure of the system, as that of `assume`."""
        __tracebackhide__ = True
        failed_in, run = self._running, self.run
        if self._keep is None and _hypothesis.has_target():
            rule = "the examples of a property are independent, so no score can guide them. Remove the call, or use `event`"
            raise ArgumentError("hypothesis.target", rule)
        self._close_step()
        if run.abort is None and (error is None or isinstance(error, _AssertionFailedError)):
            with suppress(EngineAbort):
                example = Example(run.finish(self.name), self._delays, limits_of(self))
        elif run.abort is None:
            if not (error is not None and failed_in and is_step_error(error)):
                if isinstance(error, UnsatisfiedAssumption) and self._keep is None:
                    self._judge.abandon()
                return
            example = self._example_of(StepError(failed_in, error))
        if run.abort is not None:
            example = Example(run.aborted(self.name, run.abort), self._delays, limits_of(self))
        elif isinstance(error, _AssertionFailedError) and worst_outcome(example.run.verdicts) != "Fail":
            rule = (
                "failed after a step and holds with later events; remove `safety=True`, or derive it from `Assertion`"
            )
            raise ArgumentError(kind_of(example.run.scenario.assertions[0]), rule) from None
        self._finish(example._replace(goals=self._goals | run.goals(example.run.scenario.duration_ns)))

    def _finish(self, example: Example) -> None:
        __tracebackhide__ = True
        if self._keep is not None:
            self._keep(example, self.origin)
            return
        self._judge.judge(example, self.origin, twice=self._again)

    def _example_of(self, error: StepError) -> Example:
        """Return the example of a step that has failed. Its run is cut short, so its other assertions say nothing."""
        claim = RulesHold.of(reference_to(self._factory), self._steps, self._injected, error)
        scenario = replace(self.run.scenario(self.name), assertions=(claim,))
        example = run_example(scenario, self._session.kinds, limits_of(self))
        return example._replace(step_error=f"{error.function} raised {describe_exception(error.error)}")

    @property
    def _judge(self) -> Judge:
        search = self._search
        return Judge(
            name=self.name,
            session=self._session,
            max_examples=search.max_examples,
            shrinks=search.shrinks,
            prints_blob=bool(search.setting("print_blob")),
            machine=type(self).__name__,
        )

    def origin(self) -> MachineOrigin:
        """Return what this property could have drawn in place of the example.

        A subclass that limits faults by its own `may` can rely on its peers. Then the base stays.

        :meta private:
        """
        scripted = [kind_of(mutation_of(fault)) for fault in faults_of(self._base)]
        return MachineOrigin(
            scenarios=self.scenarios,
            declared=self.assertions,
            choices=self._base_choices if type(self).may is SimulationMachine.may else (),
            base=self._base,
            faults=replace(self.faults, kinds=tuple([kind for kind in self.faults.kinds if kind not in scripted])),
            is_whole=self.max_duration_ms is None,
            quiet_from_ns=None if self._run is None else self._run.quiet_from_ns,
            factory=self._factory,
            steps=tuple(self._steps),
            injected=tuple(self._injected),
            initial=tuple([item.function.__name__ for item in self._parts.initializers]),
        )


def _is_built_in(function: Callable[..., Any]) -> bool:
    return function.__module__ in (__name__, RuleBasedStateMachine.__module__)


def _run_search(machine: Any, factory: Callable[[], Any], given: settings | None, **options: Any) -> None:
    __tracebackhide__ = True
    search_of(machine, factory, given).run(None if machine is factory else machine, **options)


_hypothesis.take_over_searches(SimulationMachine, _run_search)
(_BEGIN,) = rules_of(SimulationMachine).initializers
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


def required_counters(machine: type[SimulationMachine]) -> tuple[str, ...]:
    """Return the counters that `--sim-coverage` requires of a machine."""
    faults = machine.faults
    aimed = [f"event:{name}" for name in faults.events or ()]
    named = () if faults.is_default else faults.kinds
    return (*named, *aimed) if machine.requires is None else machine.requires
