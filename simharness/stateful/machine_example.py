"""Run one example of a property, from its first draw to its outcome. The search judges that outcome afterwards.

The *base* is the scenario that the property's strategy draws, before rules add faults and commands. *Goals*
record what the example has exercised, so that the search can detect a vacuous Pass. A *step* is a call of the
user's rules, invariants or `teardown`. The outcome depends on how the rules end:

- Normally: the run continues through its *quiet phase*, if any, in which all faults are healed.
- A declared assertion fails, or the engine aborts: the outcome is the run so far.
- A step raises an exception: the outcome is a new run whose only assertion replays the steps.
- A step's `assume` fails: there is no outcome. As in Hypothesis, nothing that this step has done is checked.
- Any other error says nothing about the system, and reaches the caller.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any, ClassVar, NamedTuple, Protocol

from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption
from msgspec.structs import replace

from simharness.search.coverage.counters import needs_observer
from simharness.search.coverage.goals import CLAIM, EFFECT, LEADER, Goal, GoalKind, Goals
from simharness.search.coverage.vacuity import add_goals
from simharness.search.declared_assertions import Declared
from simharness.search.draws._hypothesis import current_draws
from simharness.search.example.step import StepError, is_step_error
from simharness.search.faults.allowed import Faults
from simharness.search.faults.effects import Effects
from simharness.search.faults.kinds import suited_to
from simharness.search.faults.state import FaultState
from simharness.search.judge_run import Example, run_example
from simharness.search.loop import RUNS_TWICE
from simharness.search.shrink.origin import Origin
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.fault_classes import ENDS, fault_class, is_fault_kind
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import worst_outcome
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.stateful.fault_policy import FaultPolicy
from simharness.stateful.machine_origin import MachineOrigin
from simharness.stateful.steps.rules_hold import with_rules_hold
from simharness.stateful.steps.runner import StepRunner, tracking_checkers
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.errors import ArgumentError, EngineAbort
from simharness.support.interrupts import is_interrupt
from simharness.support.run_context.progress import at_checkpoints
from simharness.support.safe_repr import describe_exception, shown
from simharness.support.units import NS_PER_MS


class AssertionFailedError(AssertionError):
    """Ends the steps of an example in which an assertion has failed."""


class Property(Protocol):
    """The attributes of a `SimulationMachine` that define its examples."""

    name: ClassVar[str]
    scenarios: ClassVar[st.SearchStrategy[Scenario]]
    faults: ClassVar[Faults]
    assertions: ClassVar[tuple[Declared, ...]]
    max_duration_ms: ClassVar[int | None]
    quiet_ms: ClassVar[int]


class Setup(NamedTuple):
    """The inputs of an example, besides the attributes of its property."""

    kinds: KindRegistry
    limits: Limits
    factory: type[Any]
    """Builds the machine again, to replay its steps."""
    claims: Sequence[str]
    """The names of the user's functions that can fail."""
    own_fault_rules: Collection[str]
    """The kinds whose built-in rule the property overrides."""
    triggered_kinds: Collection[str]
    """The kinds that the rule `after_event` may inject."""
    has_own_may: bool
    """Whether the property overrides `SimulationMachine.may`."""
    tried_kinds: Collection[str] | None
    """As in `FaultPolicy`."""
    stops_at_failure: bool
    """Whether a failed safety assertion ends the rules. A sweep wants the verdicts of all assertions instead."""


class ExampleOutcome(NamedTuple):
    """A finished example."""

    example: Example
    origin: Callable[[], Origin]
    """Describes how it was drawn, for the shrinker."""
    runs_twice: bool
    """Whether it was picked for a determinism check."""


class MachineExample:
    """One example of a search or a sweep. Call `run` once.

    The machine's first rule calls `draw`, creates a run from `base` and `observer`, and calls `start`.
    """

    def __init__(self, machine: Property, setup: Setup, steps: StepRunner) -> None:
        self._machine = machine
        self.setup = setup
        self._steps = steps
        self.goals: Goals = {}
        """Whether this example has reached each goal. False still declares the goal to the search."""
        self._effects = Effects()
        self._is_drawn = False
        self._stepper: TimeStepper | None = None

    def run(self, run_rules: Callable[[Any], None]) -> ExampleOutcome | None:
        """Let Hypothesis' loop run the machine's rules, finish the run, and return the outcome."""
        __tracebackhide__ = True
        with tracking_checkers():
            try:
                run_rules(self._machine)
                self._run_to_end()
            except BaseException as error:
                example = None if is_interrupt(error) else self._cut_short_by(error)
                if example is not None:
                    return ExampleOutcome(example, self._origin, self._runs_twice)
                if isinstance(error, UnsatisfiedAssumption) and self._stepper is not None:
                    return None
                raise
            else:
                return ExampleOutcome(self._with_goals(self._finish_run()), self._origin, self._runs_twice)
            finally:
                with at_checkpoints(None):  # the search's time limit must not discard the outcome
                    self._steps.clean_up(None if self._stepper is None else self._stepper.run)

    def draw(self) -> None:
        """Draw the base, the fault policy and the enabled rules."""
        draws = current_draws()
        machine = self._machine
        setup = self.setup
        self.base, self._base_choices = draws.with_choices(machine.scenarios)
        allowed = machine.faults
        if allowed.is_default:
            allowed = suited_to(allowed, FaultState(self.base, kinds_of(self.base, setup.kinds), allowed.peers))
        self.policy = FaultPolicy(
            draws, allowed, self.base, setup.tried_kinds, setup.own_fault_rules, setup.triggered_kinds
        )
        self._runs_twice = draws(RUNS_TWICE)
        self._steps.draw_rules(draws)
        max_ms = machine.max_duration_ms
        self.last_ns = self.base.duration_ns if max_ms is None else max_ms * NS_PER_MS
        """The latest time for rules."""
        self._scripted_kinds = [kind_of(mutation_of(fault)) for fault in faults_of(self.base)]
        """The kinds of the mutations that the base already contains."""
        self._is_drawn = True

    @property
    def observer(self) -> Effects | None:
        """The run's observer, or None if nothing needs one. Observing slows down every message."""
        kinds = (*self.policy.kinds, *self._scripted_kinds)
        is_needed = self.policy.has_plan or needs_observer(kinds)
        return self._effects if is_needed or self._machine.quiet_ms or self._steps.user_functions else None

    @property
    def _runs_until_hosts_end(self) -> bool:
        """Whether the hosts may outlast the scenario, because no check depends on the duration."""
        machine = self._machine
        has_claims = machine.assertions or self._steps.user_functions
        has_own_end = machine.max_duration_ms is not None or machine.quiet_ms
        return self.policy.timing.can_wait_for_end and not (has_own_end or has_claims)

    def start(self, stepper: TimeStepper) -> None:
        """Begin to record the steps of a new run of `base`, and start its nemesis."""
        self._stepper = stepper
        self._steps.start_recording()
        self.goals = self._initial_goals(stepper.run.fault_state)
        stepper.allowed_ends = self._machine.faults.kinds
        name_leader = None if self._machine.faults.leader is None else self._name_leader
        self.policy.start(current_draws(), stepper, self.last_ns, name_leader)

    def _name_leader(self) -> str | None:
        """Call the user's function for the leader.

        Raises:
            ArgumentError: If it raises an error, or returns something other than a peer id or None.
        """
        function = self._machine.faults.leader
        assert function is not None
        try:
            leader = function(self._machine)
        except Exception as error:
            rule = f"raised {describe_exception(error)}. It gets the machine, and returns a peer id or None"
            raise ArgumentError("sim.faults(leader)", rule) from error
        peers = [peer.id for peer in self.base.peers]
        if leader is not None and leader not in peers:
            raise ArgumentError(
                "sim.faults(leader)", f"returned {shown(leader)}; return None or one of {', '.join(peers)}"
            )
        add_goals(self.goals, {LEADER: leader is not None})
        return leader

    def _initial_goals(self, state: FaultState) -> Goals:
        goals = _goals_of_faults(self._machine.faults, state)
        if any(map(is_fault_kind, self._scripted_kinds)):
            goals[EFFECT] = False  # some fault must disturb the system
        for name in self.setup.claims:
            goals[Goal(GoalKind.STEP, name)] = False  # each function that can fail must run
        goals[CLAIM] = bool(self.setup.claims)  # the property must check something
        return goals

    @property
    def _started(self) -> TimeStepper:
        assert self._stepper is not None, "the first rule calls `start`"
        return self._stepper

    def _run_to_end(self) -> None:
        """Run what follows the last rule: remaining time, the quiet phase and the final checks."""
        __tracebackhide__ = True
        stepper = self._started
        # A scenario's own duration is always used up, whereas `max_duration_ms` is only a limit.
        stepper.advance(self.last_ns if self._machine.max_duration_ms is None else 0)
        stepper.finish(self._machine.quiet_ms)
        if self._runs_until_hosts_end:
            self.policy.timing.wait_for_end(stepper.run)
        self._steps.take_last_steps()
        self._steps.close_step()

    def _cut_short_by(self, error: BaseException) -> Example | None:
        """Return the run that shows an error of the system or of a step. None for any other error."""
        __tracebackhide__ = True
        if self._stepper is None:
            return self._run_of_unbuilt_host() if self._is_drawn and isinstance(error, EngineAbort) else None
        failed_function = self._steps.running
        self._steps.close_step()
        if self._stepper.run.abort is not None:
            example = self._finish_run()
        elif isinstance(error, AssertionFailedError):
            example = self._finish_run()
            # A safety assertion stops the steps when it fails, so later events must not change its verdict.
            if example.run.abort is None and worst_outcome(example.run.verdicts) != "Fail":
                rule = "failed after a step and holds with later events; remove `safety=True`, or derive it from `Assertion`"
                raise ArgumentError(kind_of(example.run.scenario.assertions[0]), rule) from None
        elif failed_function and is_step_error(error):
            example = self._replay_failed_step(StepError(failed_function, error))
        else:
            return None
        return self._with_goals(example)

    def _run_of_unbuilt_host(self) -> Example | None:
        """Return the shortest possible run, if a host cannot be built in that run either."""
        bare = replace(self.base, mutations=(), triggered=(), snapshots=(), assertions=())
        example = self._run_again(replace(bare, name=self._machine.name, duration_ns=1))
        return None if example.run.abort is None else example

    def _with_goals(self, example: Example) -> Example:
        run = self._started.run
        step_goals = {Goal(GoalKind.STEP, name): name in self._steps.called for name in self.setup.claims}
        goals = self.goals | step_goals | run.goals(example.run.scenario.duration_ns)
        for event_kind in run.followed_events():
            if event_kind in (self._machine.faults.events or ()):
                goals[Goal(GoalKind.FOLLOWED, event_kind)] = True
        exposed_peers = run.fault_state.exposed if self._machine.faults.kinds else ()
        return example._replace(goals=goals, exposed_peers=exposed_peers)

    def _finish_run(self) -> Example:
        """Collect the result of the run, which may have aborted already or may abort while finishing."""
        run = self._started.run
        if run.abort is None:
            with suppress(EngineAbort):  # the run stores it in `abort`
                result = run.finish(self._machine.name)
        if run.abort is not None:
            result = run.aborted(self._machine.name, run.abort)
        return Example(result, self._effects, self.setup.limits)

    def _replay_failed_step(self, error: StepError) -> Example:
        """Turn an exception in the user's code into a scenario that replays the steps, and run it.

        The exception cut the run short, so the property's other assertions are dropped.
        """
        stepper = self._started
        scenario = stepper.run.scenario(self._machine.name)
        example = self._run_again(
            with_rules_hold(scenario, self.setup.factory, self._steps.taken, stepper.injected_by_steps, error)
        )
        return example._replace(step_error=f"{error.function} raised {describe_exception(error.error)}")

    def _run_again(self, scenario: Scenario) -> Example:
        """Run a scenario that reproduces a failure. The search's time limit must not discard it."""
        with at_checkpoints(None):
            return run_example(scenario, self.setup.kinds, self.setup.limits)

    def _origin(self) -> MachineOrigin:
        """Describe how this example was drawn, so that the shrinker can draw simpler variants."""
        machine = self._machine
        stepper = self._stepper
        rule_fault_kinds = tuple([kind for kind in machine.faults.kinds if kind not in self._scripted_kinds])
        return MachineOrigin(
            scenarios=machine.scenarios,
            declared=machine.assertions,
            # An overridden `may` can depend on particular peers. Withholding the choices keeps
            # the shrinker from changing the base.
            choices=() if self.setup.has_own_may else self._base_choices,
            fixed_choices=self._base_choices,
            has_own_may=self.setup.has_own_may,
            base=self.base,
            durations_ms=(machine.max_duration_ms, machine.quiet_ms),
            faults=replace(machine.faults, kinds=rule_fault_kinds),
            is_whole=machine.max_duration_ms is None and not self._runs_until_hosts_end,
            quiet_from_ns=None if stepper is None else stepper.run.quiet_from_ns,
            factory=self.setup.factory,
            steps=tuple(self._steps.taken),
            injected=() if stepper is None else tuple(stepper.injected_by_steps),
            initial=tuple([item.function.__name__ for item in self._steps.parts.initializers]),
        )


def _goals_of_faults(faults: Faults, start: FaultState) -> Goals:
    """Return whether each kind of fault can apply to a scenario, and the goals for the peers and events that they name."""
    kinds = [kind for kind in suited_to(faults, start).kinds if kind not in ENDS]
    goals = {Goal(GoalKind.FAULT, kind): fault_class(kind).applies_to(start) for kind in kinds}
    names = [name for peer in start.scenario.peers for name in (peer.id, peer.kind)]
    goals |= {Goal(GoalKind.PEER, name): name in names for name in faults.peers}
    # `goals_of_run` decides the rest after the run.
    goals |= {Goal(GoalKind.TRIGGER, event_kind): False for event_kind in faults.events or ()}
    if faults.kinds:
        goals[EFFECT] = False
    return goals
