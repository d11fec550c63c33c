"""`SimulationMachine`, the Hypothesis state machine that users subclass to write a property.

Its rules inject faults, send commands and advance virtual time, and its invariants check the run.
Although the run advances step by step, it produces the same records as an uninterrupted run of the
resulting scenario file. One example goes like this:

1. The rule `_begin` lets a `MachineExample` draw a scenario and a `FaultPolicy`.
2. Hypothesis repeatedly calls `_choose_rule`, the chosen rule and `check_invariants`. `StepRunner`
   records the calls of the user's code, and `TimeStepper` advances time. Meanwhile the nemesis may
   propose a fault, which `_offer_to_rule` passes to the rule of its kind.
3. The `MachineExample` finishes the run, and returns its outcome to the search.

A machine can also run without a search, in `steps/replay.py` or after `from_file`. It then has no
`MachineExample`, and its run begins with a direct call of `_start`.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from types import MappingProxyType
from typing import Any, ClassVar, Final, Self

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from simharness.search import session_options
from simharness.search.coverage.goals import Goal, GoalKind, Goals
from simharness.search.coverage.vacuity import add_goals
from simharness.search.declared_assertions import Declared
from simharness.search.draws._hypothesis import Draws, composite
from simharness.search.draws.numbers import pick
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.faults.effects import Effects
from simharness.search.loop import EXAMPLE_DISPATCHES, EXAMPLE_PENDING
from simharness.search.options import DEFAULT_MAX_EXAMPLES
from simharness.search.settings import DEFAULT_MAX_STEPS, SettingError
from simharness.search.verdict_failure import failure_from_verdicts
from simharness.simulator.hosts.host import Answer
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins import fault_classes
from simharness.simulator.run import load
from simharness.simulator.scenario.faults.command import GiveCommand, to_toml_value
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered
from simharness.stateful import _hypothesis
from simharness.stateful._hypothesis import Rules, rules_of
from simharness.stateful.can_fail import can_fail
from simharness.stateful.fault_policy import FaultPolicy
from simharness.stateful.fault_rules import fault_rule, from_machine, triggered
from simharness.stateful.machine_example import AssertionFailedError, MachineExample, Setup
from simharness.stateful.machine_search import MIN_STEPS, limits_of, test_case_of
from simharness.stateful.read_only import Hosts
from simharness.stateful.steps.rules_hold import RulesHold
from simharness.stateful.steps.runner import StepRunner
from simharness.stateful.time_stepper import TimeStepper
from simharness.stateful.validate_property import first_error
from simharness.support.canonical_json import unwritable
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import describe_exception, shown
from simharness.support.units import NS_PER_MS


@composite
def _at_most(draw: st.DrawFn, numbers: st.SearchStrategy[int], limit: int) -> int:
    """Cap a drawn number. With `numbers.map`, Hypothesis would validate a new strategy at each step."""
    return min(draw(numbers), limit)


def peers(kind: Kind | str | None = None) -> st.SearchStrategy[str]:
    """Return a strategy for a peer id, for use as a rule argument. The peer may be down.

    With `kind`, it draws only peers of that host kind.

    Example:
        >>> class Reads(Store):
        ...     @rule(client=sim.peers(CLIENT), key=st.sampled_from("xy"))
        ...     def read(self, client, key):
        ...         self.call(client, "get", key)
    """
    return from_machine(lambda machine: pick(SimulationMachine.peers(machine, kind)))


class SimulationMachine(RuleBasedStateMachine):
    """The base class of properties. A subclass declares scenarios, faults and checks, and pytest collects it.

    Set the class attributes. You may add rules, invariants and bundles as in any Hypothesis state machine.

    Example:
        >>> class StoreIsLinearizable(sim.SimulationMachine):
        ...     scenarios = sim.meshes({SERVER: 1, CLIENT: 2})
        ...     faults = sim.faults(sim.fault.Partition, sim.fault.Heal, sim.fault.Restart, peers=[SERVER])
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
    """A strategy for the peers and links, such as `sim.meshes`. A scenario may bring its own faults, as with `sim.space`."""
    faults: ClassVar[Faults] = Faults()
    """The faults that may be injected; see `sim.faults`. Each example uses a subset. Defaults to no faults."""
    assertions: ClassVar[tuple[Declared, ...]] = ()
    """The assertions that must hold: templates, checks, or assertions as in a scenario."""
    max_duration_ms: ClassVar[int | None] = None
    """The latest time at which rules run, before the quiet phase. With None, the scenario sets the duration."""
    step_ms: ClassVar[st.SearchStrategy[int]] = st.sampled_from((5_000, 50, 100, 200, 500, 1_000, 2_000))
    """The duration of one `advance`, at most an eighth of the time for rules. The first example takes the first value."""
    quiet_ms: ClassVar[int] = 0
    """The length of the quiet phase at the end of an example: all faults end, then time passes. 0 for none."""
    max_examples: ClassVar[int] = DEFAULT_MAX_EXAMPLES
    """The number of examples, before the profile scales it."""
    max_steps: ClassVar[int] = DEFAULT_MAX_STEPS
    """The maximum number of rules in one example."""
    max_dispatches: ClassVar[int] = EXAMPLE_DISPATCHES
    """The maximum number of dispatches (ticks, deliveries, timers) in one example. An example with more fails."""
    max_pending: ClassVar[int] = EXAMPLE_PENDING
    """The maximum number of queued entries in one example. An example with more fails."""
    requires: ClassVar[tuple[str, ...] | None] = None
    """Counters that must be non-zero with `--sim-fail-unreached`.

    The counter of a fault is its kind, such as `sim.fault.Restart.kind`.
    If no fault is among them, each named or planned fault is required too.
    """
    name: ClassVar[str] = ""
    """The property's name in reports; derived from the class name if empty."""

    _stepper_or_none: TimeStepper | None = None
    """None until `_start` has created the run."""
    _example: MachineExample | None = None
    """None outside a search: in a replay, and after `from_file`."""
    _is_property = True
    """Lets modules that cannot import this class recognise its subclasses."""
    _is_scripted = False
    """Whether the drawn scenario is the whole example, with its own length, faults and snapshots. Steps only check it."""
    _own_settings: Mapping[str, Any] = MappingProxyType({})
    """The values from `@settings`, apart from the attributes above."""
    _proposal: Mutation | None = None
    """The fault that `may` is being asked about: a proposal of the nemesis, or a fault of a replayed scenario."""
    _has_own_may = False
    _parts = Rules([], [], [])
    """All rules and invariants of the class, including the built-in ones."""
    _fault_rule_names: tuple[str, ...] = tuple(fault_classes.CORE_FAULTS)
    """The kinds of the core, and the other kinds that this class or a base class allows."""
    _own_fault_rules: tuple[str, ...] = ()
    """Those among them whose rule a user has replaced."""
    _user_functions: tuple[Callable[..., Any], ...] = ()
    """The rules, invariants and `teardown` that a user wrote."""

    def __init_subclass__(cls) -> None:
        """Set the name and the Hypothesis settings of the class, and keep only the fault rules that it can use.

        Raises:
            TypeError: If an attribute is misspelt or has a wrong type (`validate_property`).
        """
        super().__init_subclass__()
        mistake = first_error(cls, SimulationMachine)
        if mistake is not None:
            raise TypeError(f"{cls.__module__}.{cls.__qualname__}: {mistake}")
        if "name" not in cls.__dict__:
            cls.name = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).lower()
        cls._has_own_may = cls.may is not SimulationMachine.may
        cls._select_fault_rules()
        cls.TestCase = test_case_of(cls)  # type: ignore[assignment]  # in place of Hypothesis' descriptor

        cls._parts = rules_of(cls)
        # Hypothesis' first example always picks the first rule, and should only advance time.
        cls._parts.rules.sort(key=lambda item: item.function.__name__ != "advance")
        functions = [item.function for items in cls._parts for item in items]
        functions.append(cls.teardown)
        cls._user_functions = tuple([function for function in functions if not _is_built_in(function)])
        cls._is_scripted = cls.max_duration_ms is None and not (cls.faults.kinds or cls._user_functions)
        cls._refuse_hidden_rules()

    @classmethod
    def _refuse_hidden_rules(cls) -> None:
        """Refuse a member that takes the place of an allowed fault's rule, and is not a rule itself."""
        rule_names = [item.function.__name__ for item in (*cls._parts.rules, *cls._parts.initializers)]
        for kind in cls._own_fault_rules:
            if kind in cls.faults.kinds and getattr(getattr(cls, kind), "__name__", "") not in rule_names:
                problem = f"`{kind}` hides the rule that injects this fault. Rename it, or give it `@rule`"
                raise TypeError(f"{cls.__module__}.{cls.__qualname__}: {problem}")

    @classmethod
    def _select_fault_rules(cls) -> None:
        """Enable the built-in rules that `faults` allows, and set the others to None. Keep overrides."""
        cls._fault_rule_names = tuple(dict.fromkeys((*cls._fault_rule_names, *cls.faults.kinds)))
        for kind in cls._fault_rule_names:
            built_in_rule = fault_rule(kind)
            if getattr(cls, kind, None) in (None, built_in_rule):
                setattr(cls, kind, built_in_rule if kind in cls.faults.kinds else None)
        cls._own_fault_rules = tuple(
            [kind for kind in cls._fault_rule_names if getattr(cls, kind) not in (None, fault_rule(kind))]
        )
        if cls.after_event in (None, _AFTER_EVENT):
            # `may` cannot decline a fault once it waits for its event, so a user's `may` needs named events.
            is_wanted = bool(cls.faults.events) or not cls._has_own_may
            has_triggers = cls.faults.has_triggers and bool(cls.faults.kinds) and is_wanted
            cls.after_event = _AFTER_EVENT if has_triggers else None  # type: ignore[method-assign, assignment]  # None removes a rule

    def __init__(self) -> None:
        super().__init__()
        _hypothesis.choose_rules_with(self, self._choose_rule)
        self._session = session_options.current()
        self._steps = StepRunner(self, self._parts, self._user_functions)
        self._last_ns = 0
        """The time at which the built-in rules stop advancing the run and injecting faults."""
        self._last_snapshot_ns = -1

    # --- what a user's rules and invariants call -------------------------------------------------------------------

    @property
    def run(self) -> Simulation:
        """The running simulation. `run.base` is its `Scenario`, and `run.event_counts` counts each event kind so far.

        Raises:
            InputError: If read before the run starts, or if assigned to.

        Example:
            >>> state.run.base.host_ids
            ('a', 'b', 'c', 'R')
        """
        return self._stepper.run

    @run.setter
    def run(self, _value: object) -> None:
        raise ArgumentError(f"{self.name}.run", "is the running simulation; give your attribute another name")

    @property
    def now_ns(self) -> int:
        """The current virtual time. Everything earlier has happened; nothing at this instant has yet."""
        return self.run.now_ns

    @property
    def hosts(self) -> Mapping[str, Any]:
        """Read-only views of the hosts, by peer id. Killed peers are omitted.

        Example:
            >>> class OneFilePerKey(Store):
            ...     @invariant()
            ...     def no_temporary_files(self):
            ...         assert "x.tmp" not in self.hosts["a"].disk.list()
        """
        return Hosts(self.run.running_hosts())

    def peers(self, kind: Kind | str | None = None) -> tuple[str, ...]:
        """Return the peer ids of one host kind, or all peer ids, including peers that are down.

        Raises:
            InputError: If the example has no peer of this host kind.

        Example:
            >>> state.peers(CLIENT)
            ('b', 'c')
        """
        tag = kind.kind_tag if isinstance(kind, Kind) else kind
        declared = self.run.base.peers
        ids = tuple([peer.id for peer in declared if tag in (None, peer.kind)])
        if not ids:
            problem = (
                f"no peer has the kind {tag}; choose from {', '.join(dict.fromkeys(peer.kind for peer in declared))}"
            )
            raise ArgumentError(f"{self.name}.peers", problem)
        return ids

    def call(self, peer: str, call: str, key: Any = None, argument: Any = None, *, timeout_ms: int = 2_000) -> Answer:
        """Give a peer a command, and advance virtual time until it answers. See `submit` and `wait`.

        Example:
            >>> state.call("b", "put", "x", 7).ok
            True
            >>> state.call("c", "get", "x").result
            7
        """
        # Through the class: a user's rule may be called `submit` or `wait`.
        command_id = SimulationMachine.submit(self, peer, call, key, argument)
        return SimulationMachine.wait(self, command_id, timeout_ms=timeout_ms)

    def submit(self, peer: str, call: str, key: Any = None, argument: Any = None) -> int:
        """Give a peer a `Command` and return the command id without waiting, so that several can run concurrently.

        The command and its answer form one operation in the history that `linearizable` checks. A peer that is down loses it.

        Args:
            peer: The peer id.
            call: The operation name, such as `put`.
            key: The object to operate on, as a JSON value without floats.
            argument: The operation's argument, in the same form.

        Raises:
            InputError: If the peer is unknown or takes no commands, or if a value is not JSON-serialisable.

        Example:
            >>> writes = [state.submit("b", "put", "x", 1), state.submit("c", "put", "x", 2)]
            >>> [state.wait(write).outcome for write in writes]
            ['ok', 'ok']
        """
        state = self.run.fault_state
        if peer not in state.peers:
            problem = f"{shown(peer)} is not a peer; choose from {', '.join(state.peers)}"
        elif not state.accepts(GiveCommand.kind, peer):
            problem = (
                f"the kind of {peer} takes no commands; "
                "if its hosts handle them, add `sim.fault.GiveCommand` to its `accepts`"
            )
        elif type(call) is not str:
            problem = (
                f'a command name must be a string, not {shown(call)}; write `self.call(peer, "put", key, argument)`'
            )
        elif (reason := unwritable({"key": key, "argument": argument})) is not None:
            problem = (
                f"{reason}. Draw text, booleans, integers with bounds, lists and dictionaries; write bytes as `.hex()`"
            )
        else:
            command = GiveCommand(
                at_ns=self.now_ns, peer=peer, call=call, key=to_toml_value(key), argument=to_toml_value(argument)
            )
            self._stepper.inject(command, by_step=bool(self._steps.running))
            return len(self.run.mutations) - 1
        raise ArgumentError(f"{self.name}.command", problem)

    def wait(self, command: int, *, timeout_ms: int = 2_000) -> Answer:
        """Advance virtual time until the command with this id is answered, and return the answer.

        After `timeout_ms`, its `outcome` is `unknown`: the command may still take effect. Faults continue during the wait.

        Raises:
            InputError: If no command has this id.
        """
        submitted = self.run.mutations[command] if command in range(len(self.run.mutations)) else None
        if not isinstance(submitted, GiveCommand):
            raise ArgumentError(f"{self.name}.wait", f"{shown(command)} is not an id returned by `submit`")
        answer = self._stepper.wait(command, timeout_ms)
        if self._example is not None:
            add_goals(self._example.goals, {Goal(GoalKind.ANSWER, submitted.call): answer.ok})
        return answer

    def may(self, fault_class: type[Mutation]) -> bool:
        """Return whether this example uses a fault kind and such a fault makes sense now. Override it to limit the faults.

        It is asked when a fault begins. For a fault that follows an event of `sim.after_events`, it is asked before that event.

        Example:
            >>> class CalmStart(Store):
            ...     faults = sim.faults(sim.fault.Restart)
            ...
            ...     def may(self, fault_class):
            ...         return self.now_ns >= 2 * S and super().may(fault_class)
        """
        kind = fault_class.kind
        if self._example is None and self._proposal is not None:
            return True  # a search has drawn it, and only a user's `may` can object to it in a replay
        if self._example is None:
            # Only a search draws a subset of the faults and a rate limit.
            is_allowed = kind in self.faults.kinds
        else:
            # A replay applies the faults of an instant before its steps, so keep that order here.
            is_offered = type(self._proposal) is fault_class or self._policy.allows(kind)
            is_allowed = is_offered and not self._stepper.is_after_step
        if self.now_ns < self.faults.from_ns:
            return False
        return is_allowed and fault_class.is_possible(self.run.fault_state)

    def inject(self, fault: Mutation | Triggered, lasts_ms: int = 0) -> None:
        """Inject a fault dated now or later, from a rule. A lasting fault ends after `lasts_ms`; 0 leaves its end to other rules.

        Example:
            >>> class Outages(Store):
            ...     @rule()
            ...     def outage(self):
            ...         self.inject(sim.fault.PeerKill(at_ns=self.now_ns, peer="a"), lasts_ms=500)
            >>> state = Outages.from_file("kv.toml")
            >>> state.outage()
            >>> state.call("b", "get", "x").ok, state.call("b", "get", "x").ok
            (False, True)
        """
        is_proposed = fault is self._proposal  # a proposal may come while a user's rule waits
        if self._example is not None and not is_proposed:
            self._policy.count()
        if not isinstance(fault, Triggered):
            self._stepper.inject(fault, lasts_ms, by_step=bool(self._steps.running) and not is_proposed)
        elif self._steps.running:
            problem = "a rule cannot add a fault that follows an event; use `sim.after_events` in `faults`"
            raise ArgumentError(f"{self.name}.inject", problem)
        else:
            self.run.inject_after(fault)

    @classmethod
    def from_file(cls, file: str | Path) -> Self:
        """Return a machine with a scenario file's peers but not its faults. Failure reports begin with this call.

        The invariants are checked after each of your rules and each `advance`.

        Raises:
            ScenarioError: If the file is invalid.

        Example:
            >>> state = Store.from_file("kv.toml")
            >>> answers = state.call("b", "put", "x", 7), state.call("c", "get", "x")
            >>> state.judge()
        """
        scenario = load(file)
        machine = cls()
        assertions = tuple([assertion for assertion in scenario.assertions if not isinstance(assertion, RulesHold)])
        machine._start(replace(scenario, mutations=(), triggered=()), assertions)
        # Hypothesis is not driving this machine, so wrap the rules to check the invariants.
        for name in ("advance", *[item.function.__name__ for item in (*cls._parts.rules, *cls._parts.initializers)]):
            if name == "advance" or any(function.__name__ == name for function in cls._user_functions):
                setattr(machine, name, partial(machine._steps.run_by_hand, name))
        machine._steps.run_by_hand("advance", ms=0)  # checks the initial state
        return machine

    def judge(self) -> None:
        """End a run started with `from_file`, and check the file's assertions.

        Raises:
            AssertionError: If one of them fails.
        """
        if self.run.abort is not None:
            raise self.run.abort
        run = self.run.finish(self.name)
        failure = failure_from_verdicts(run.verdicts, run.records, property_name=self.name, scenario=run.scenario)
        assert failure is None, failure.headline

    # --- the built-in rules ----------------------------------------------------------------------------------------

    @initialize()
    def _begin(self) -> None:
        """Draw a scenario and a fault policy, and start the run."""
        # Hypothesis calls `teardown` right after the last rule. The example calls a user's after the quiet phase.
        self.teardown = lambda: None  # type: ignore[method-assign]  # only for Hypothesis' loop
        example = self._example
        if example is None:  # Hypothesis' own search would judge no assertion and no check
            raise SettingError(
                f"{self.name}: `run_state_machine_as_test` cannot judge a property. "
                f"Let pytest collect the class, or call `{type(self).__name__}.TestCase().runTest()`"
            )
        example.draw()
        self._last_ns = example.last_ns
        premises = self._check_premises(example.base)
        example.start(self._start(example.base, self.assertions, example.observer))
        example.goals |= premises

    def _check_premises(self, base: Scenario) -> Goals:
        """Return whether the hosts of `base` offer what a library property relies on. No run is open yet."""
        del base
        return {}

    @precondition(lambda self: self.now_ns < self._last_ns)
    @rule(ms=from_machine(lambda machine: machine._advance_durations_ms()))  # noqa: SLF001  # its own class
    def advance(self, ms: int, ns: int = 0) -> None:
        """Advance virtual time by `ms` milliseconds and `ns` nanoseconds. This is a built-in rule; your rules may call it too.

        Raises:
            InputError: If the time is negative.
        """
        if ms < 0 or ns < 0:
            raise ArgumentError(f"{self.name}.advance", f"time never goes back: {ms} ms")
        self._stepper.advance(self.now_ns + ms * NS_PER_MS + ns)

    @precondition(lambda self: not self._is_scripted and self._last_snapshot_ns < self.now_ns < self._last_ns)
    @rule()
    def snapshot(self) -> None:
        """Take a state snapshot of every live host, for checks and reports. This is a built-in rule.

        Example:
            >>> state.advance(100)
            >>> state.snapshot()
        """
        self._last_snapshot_ns = self.now_ns
        self.run.snapshot(self.now_ns)

    @precondition(lambda self: self.now_ns >= self._last_ns)
    @rule()
    def idle(self) -> None:
        """Do nothing. Hypothesis needs a possible rule after the latest time too.

        :meta private:
        """

    @precondition(lambda self: self._kinds_after_event)
    @rule(fault=from_machine(lambda self: self._triggered_faults))
    def after_event(self, fault: tuple[Triggered, ...]) -> None:
        """Inject a fault that follows an event.

        :meta private:
        """
        if self._example is not None:
            self._policy.count(after_event=True)
        self.run.inject_after(*fault)

    @property
    def _triggered_faults(self) -> st.SearchStrategy[tuple[Triggered, ...]]:
        restart_events = self._policy.timing.restart_events
        return triggered(self._kinds_after_event, self.faults, self.run.fault_state, self.run, restart_events)

    @property
    def _kinds_after_event(self) -> tuple[str, ...]:
        """The fault kinds that an event may trigger now."""
        return tuple([kind for kind in self._policy.kinds_after_event() if self.may(fault_classes.fault_class(kind))])

    def _offer_to_rule(self, fault: Mutation) -> bool:
        """Call the rule of a fault that the nemesis proposes, if `may` allows that now. Return whether it did."""
        with self._proposing(fault) as is_allowed:
            if is_allowed:
                getattr(type(self), fault.kind)(self, fault=fault)  # the instance may have an attribute of that name
        return is_allowed

    @contextmanager
    def _proposing(self, fault: Mutation) -> Iterator[bool]:
        """Make a fault the proposal during a block, and yield whether `may` allows it now."""
        self._proposal = fault
        try:
            # A user's `may` can rely on the `@initialize` rules.
            is_too_early = self._has_own_may and self._steps.is_initializing
            yield not is_too_early and self._ask_may(type(fault))
        finally:
            self._proposal = None

    def _ask_may(self, fault_class: type[Mutation]) -> bool:
        """Call `may` while a user's rule may be waiting. An error of `may` must not count as a failure of that rule."""
        try:
            return self.may(fault_class)
        except Exception as error:
            raise ArgumentError(f"{self.name}.may", f"raised {describe_exception(error)}") from error

    @invariant(check_during_init=True)
    def assertions_hold(self) -> None:
        """End the example as soon as the records so far decide that a safety assertion or a safety check fails.

        :meta private:
        """
        if self._example is not None and self._example.setup.stops_at_failure and self.run.newly_failed() is not None:
            raise AssertionFailedError

    def _advance_durations_ms(self) -> st.SearchStrategy[int]:
        """Return a strategy for the argument of `advance`, capped to leave room for `MIN_STEPS` steps."""
        remaining_ns = self._last_ns - self.now_ns
        longest_ns = min(max(1, self._last_ns // MIN_STEPS), remaining_ns)
        longest_ms = (longest_ns + NS_PER_MS - 1) // NS_PER_MS
        return st.just(longest_ms) if self._is_scripted else _at_most(self.step_ms, longest_ms)

    # --- the parts of an example, and the hooks of Hypothesis' loop -------------------------------------------------

    def _new_example(self, tried_kinds: Collection[str] | None, *, stops_at_failure: bool) -> MachineExample:
        """Make this machine an example of a search or a sweep. The arguments are those of `Setup`."""
        cls = type(self)
        if not hasattr(self, "_session"):
            raise ArgumentError(f"{self.name}.__init__", "must call `super().__init__()`")
        setup = Setup(
            kinds=self._session.kinds,
            limits=limits_of(self),
            factory=cls,
            claims=self._own_claims(),
            own_fault_rules=cls._own_fault_rules,
            triggered_kinds=cls._triggered_kinds(),
            has_own_may=cls._has_own_may,
            tried_kinds=tried_kinds,
            stops_at_failure=stops_at_failure,
        )
        self._example = MachineExample(self, setup, self._steps)
        return self._example

    @classmethod
    def _triggered_kinds(cls) -> list[str]:
        """Return the kinds for `after_event`. It bypasses a user's rule of a kind only for an event that the user names."""
        has_rule = any(item.function.__name__ == "after_event" for item in cls._parts.rules)
        own_rules = () if cls.faults.events else cls._own_fault_rules
        return [kind for kind in cls.faults.kinds if has_rule and kind not in own_rules]

    @property
    def _policy(self) -> FaultPolicy:
        assert self._example is not None, "only an example draws faults"
        return self._example.policy

    def _start(
        self, scenario: Scenario, declared: tuple[Declared, ...], observer: Effects | None = None
    ) -> TimeStepper:
        run = Simulation(scenario, self._session.kinds, declared, observer, limits_of(self), self.faults.peers)
        self._stepper_or_none = TimeStepper(run, self._offer_to_rule)
        return self._stepper_or_none

    @property
    def _stepper(self) -> TimeStepper:
        if self._stepper_or_none is None:
            raise ArgumentError(f"{self.name}.__init__", "the run begins later; use a rule with `@initialize`")
        return self._stepper_or_none

    @classmethod
    @cache
    def _own_claims(cls) -> tuple[str, ...]:
        """Return the names of the user's functions that can fail, for example with an `assert`.

        This is computed on first use, because they may call helpers that are defined after the
        class.
        """
        return tuple([function.__name__ for function in cls._user_functions if can_fail(function, cls)])

    def _choose_rule(self, draws: Draws) -> tuple[Any, dict[str, Any]]:
        if self._stepper_or_none is None:
            return next(item for item in self._parts.initializers if _is_built_in(item.function)), {}
        return self._steps.choose_rule(draws)

    def check_invariants(self, *_arguments: object) -> None:
        """Check the invariants whose preconditions hold. Hypothesis calls this after each step.

        :meta private:
        """
        if self._stepper_or_none is not None:
            if self.run.abort is not None:  # a user's rule has swallowed the exception
                raise self.run.abort
            self._steps.check_invariants()


def _is_built_in(function: Callable[..., Any]) -> bool:
    return function.__module__ in (__name__, fault_rule.__module__, RuleBasedStateMachine.__module__)


_AFTER_EVENT: Final = SimulationMachine.after_event
