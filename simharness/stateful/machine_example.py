"""The life cycle of one example of a property, from its first draw to its verdict.

`SimulationMachine` delegates the start and the end of each example to `MachineExample`. The *base*
is the scenario that the property's strategy draws, before rules add faults and commands. *Goals*
record what the example has exercised, so that the search can detect a vacuous Pass.

A *step* is a call of the user's rules, invariants or `teardown`. The *judge* counts a finished
example, and shrinks and reports it if it failed. What the judge gets depends on how the steps end:

- Normally: the run continues through its *quiet phase*, if any, in which all faults are healed.
- A declared assertion fails, or the engine aborts: the judge gets the run so far.
- A step raises an exception: the judge gets a new run whose only assertion replays the steps.
- An `assume` fails, or the error is not from a step: the example is not judged.
"""

from collections.abc import Container, Sequence
from contextlib import suppress
from typing import Any, ClassVar, NamedTuple, Protocol

from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption
from msgspec.structs import replace

from simharness.search.coverage.counters import needs_observer
from simharness.search.coverage.goals import CLAIM, EFFECT, LEADER, Goal, GoalKind, Goals
from simharness.search.coverage.vacuity import add_goals
from simharness.search.declared_assertions import Declared
from simharness.search.draws._hypothesis import Draws
from simharness.search.example.simulation import Simulation
from simharness.search.example.step import StepError, is_step_error
from simharness.search.faults.allowed import Faults
from simharness.search.faults.effects import Effects
from simharness.search.faults.kinds import suited_to
from simharness.search.faults.state import FaultState
from simharness.search.judge import Judge
from simharness.search.judge_run import Example, run_example
from simharness.search.loop import RUNS_TWICE
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.fault_classes import ENDS, fault_class, is_fault_kind
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import worst_outcome
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.stateful import _hypothesis
from simharness.stateful.fault_injectors.policy import Policy
from simharness.stateful.hypothesis_loop import Keep, hand_over
from simharness.stateful.machine_origin import MachineOrigin
from simharness.stateful.steps.rules_hold import with_rules_hold
from simharness.stateful.steps.runner import StepRunner
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.errors import ArgumentError, EngineAbort
from simharness.support.run_context.progress import at_checkpoints
from simharness.support.safe_repr import describe_exception, shown
from simharness.support.units import NS_PER_MS


class AssertionFailedError(AssertionError):
    """Ends the steps of an example in which an assertion has failed. The judge reports it."""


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
    has_own_fault_rules: bool
    """Whether the property overrides a built-in fault rule."""
    has_own_may: bool
    """Whether the property overrides `SimulationMachine.may`."""
    tried_kinds: Container[str] | None
    """As in `Policy.draw`."""


class MachineExample:
    """One example of a search.

    The constructor draws the base, the fault policy and the enabled rules. The machine then creates
    a run from `base` and `observer`, and calls `start`, which sets `pace` and `goals`. `end` comes
    last, and is called even if creating the run failed.
    """

    def __init__(self, machine: Property, setup: Setup, steps: StepRunner, draws: Draws) -> None:
        self._machine = machine
        self._setup = setup
        self._steps = steps
        self.base, self._base_choices = draws.with_choices(machine.scenarios)
        allowed = machine.faults
        if allowed.is_default:
            allowed = suited_to(allowed, FaultState(self.base, kinds_of(self.base, setup.kinds), allowed.peers))
        # Some injectors do not ask the rules, so they would ignore the limits that a subclass puts on faults.
        is_limited = setup.has_own_may or setup.has_own_fault_rules
        if is_limited and allowed.leader is not None:
            rule = "has no effect in a property with its own `may` or its own fault rules. Remove one of them"
            raise ArgumentError("sim.faults(leader)", rule)
        self._policy = Policy.draw(draws, allowed, self.base, setup.tried_kinds, may_skip_rules=not is_limited)
        self.timing = self._policy.timing
        self._runs_twice = draws(RUNS_TWICE)
        steps.draw_rules(draws)
        max_ms = machine.max_duration_ms
        self.last_ns = self.base.duration_ns if max_ms is None else max_ms * NS_PER_MS
        """The latest time for rules."""
        self.goals: Goals = {}
        """Whether this example has reached each goal. False still declares the goal to the search."""
        self._scripted_kinds = [kind_of(mutation_of(fault)) for fault in faults_of(self.base)]
        """The kinds of the mutations that the base already contains."""
        self._effects = Effects()
        self._stepper: TimeStepper | None = None

    @property
    def observer(self) -> Effects | None:
        """The run's observer, or None if nothing needs one. Observing slows down every message."""
        kinds = (*self._policy.kinds, *self._scripted_kinds)
        is_needed = self._policy.has_plan or needs_observer(kinds)
        return self._effects if is_needed or self._machine.quiet_ms or self._steps.user_functions else None

    @property
    def _runs_until_hosts_end(self) -> bool:
        """Whether the hosts may outlast the scenario, because no check depends on the duration."""
        machine = self._machine
        has_claims = machine.assertions or self._steps.user_functions
        return self.timing.can_wait_for_end and machine.max_duration_ms is None and not (machine.quiet_ms or has_claims)

    def start(self, stepper: TimeStepper, draws: Draws) -> None:
        """Give a new run of `base` its fault injector."""
        self._stepper = stepper
        self._steps.start_recording()
        self.goals = self._initial_goals(stepper.run.fault_state)
        stepper.allowed_ends = self._machine.faults.kinds
        name_leader = None if self._machine.faults.leader is None else self._name_leader
        stepper.injector, self.pace = self._policy.start(draws, stepper.run, self.last_ns, name_leader)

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
        for name in self._setup.claims:
            goals[Goal(GoalKind.STEP, name)] = False  # each function that can fail must run
        goals[CLAIM] = bool(self._setup.claims)  # the property must check something
        return goals

    def end(self, error: BaseException | None, judge: Judge | Keep) -> None:
        """Finish, judge and close the run. `error` is the exception that ended the steps, if any."""
        __tracebackhide__ = True
        stepper = self._stepper
        if stepper is None:
            if isinstance(error, EngineAbort):
                # A host could not be built. The shortest possible run reproduces that.
                bare = replace(self.base, mutations=(), triggered=(), snapshots=(), assertions=())
                self._hand_over(self._run(replace(bare, name=self._machine.name, duration_ns=1)), judge)
            return
        try:
            if error is None:
                try:
                    self._run_to_end(stepper)
                except BaseException as last_error:
                    self._conclude(stepper, last_error, judge)
                    raise
            self._conclude(stepper, error, judge)
        finally:
            self._steps.clean_up(stepper.run)

    def _run_to_end(self, stepper: TimeStepper) -> None:
        """Run what follows the last rule: remaining time, the quiet phase and the final checks."""
        __tracebackhide__ = True
        # A scenario's own duration is always used up, whereas `max_duration_ms` is only a limit.
        stepper.advance(self.last_ns if self._machine.max_duration_ms is None else 0)
        stepper.finish(self._machine.quiet_ms)
        if self._runs_until_hosts_end:
            self.timing.wait_for_end(stepper.run)
        self._steps.take_last_steps()

    def _conclude(self, stepper: TimeStepper, error: BaseException | None, judge: Judge | Keep) -> None:
        """Judge the example, unless `error` says nothing about the system, as with a failed `assume`."""
        __tracebackhide__ = True
        if isinstance(judge, Judge) and _hypothesis.has_target():
            rule = "the examples of a property are independent, so no score can guide them. Remove the call, or use `event`"
            raise ArgumentError("hypothesis.target", rule)
        run = stepper.run
        failed_function = self._steps.running
        self._steps.close_step()

        if run.abort is not None or error is None or isinstance(error, AssertionFailedError):
            example = self._finish_run(run)
        elif failed_function and is_step_error(error):
            example = self._replay_failed_step(stepper, StepError(failed_function, error))
        else:
            if isinstance(error, UnsatisfiedAssumption) and isinstance(judge, Judge):
                judge.abandon()
            return

        # A safety assertion stops the steps when it fails, so later events must not change its verdict.
        must_fail = run.abort is None and isinstance(error, AssertionFailedError)
        if must_fail and worst_outcome(example.run.verdicts) != "Fail":
            rule = (
                "failed after a step and holds with later events; remove `safety=True`, or derive it from `Assertion`"
            )
            raise ArgumentError(kind_of(example.run.scenario.assertions[0]), rule) from None

        step_goals = {Goal(GoalKind.STEP, name): name in self._steps.called for name in self._setup.claims}
        goals = self.goals | step_goals | run.goals(example.run.scenario.duration_ns)
        for event_kind in run.followed_events():
            if event_kind in (self._machine.faults.events or ()):
                goals[Goal(GoalKind.FOLLOWED, event_kind)] = True
        exposed_peers = run.fault_state.exposed if self._machine.faults.kinds else ()
        self._hand_over(example._replace(goals=goals, exposed_peers=exposed_peers), judge)

    def _finish_run(self, run: Simulation) -> Example:
        """Collect the result of a run, which may have aborted already or may abort while finishing."""
        if run.abort is None:
            with suppress(EngineAbort):  # the run stores it in `abort`
                result = run.finish(self._machine.name)
        if run.abort is not None:
            result = run.aborted(self._machine.name, run.abort)
        return Example(result, self._effects, self._setup.limits)

    def _replay_failed_step(self, stepper: TimeStepper, error: StepError) -> Example:
        """Turn an exception in the user's code into a scenario that replays the steps, and run it.

        The exception cut the run short, so the property's other assertions are dropped.
        """
        scenario = stepper.run.scenario(self._machine.name)
        example = self._run(
            with_rules_hold(scenario, self._setup.factory, self._steps.taken, stepper.injected_by_steps, error)
        )
        return example._replace(step_error=f"{error.function} raised {describe_exception(error.error)}")

    def _run(self, scenario: Scenario) -> Example:
        """Run a scenario that reproduces a failure. The search's time limit must not discard it."""
        with at_checkpoints(None):
            return run_example(scenario, self._setup.kinds, self._setup.limits)

    def _hand_over(self, example: Example, judge: Judge | Keep) -> None:
        __tracebackhide__ = True
        hand_over(judge, example, self.origin, twice=self._runs_twice)

    def origin(self) -> MachineOrigin:
        """Describe how this example was drawn, so that the shrinker can draw simpler variants."""
        machine = self._machine
        stepper = self._stepper
        rule_fault_kinds = tuple([kind for kind in machine.faults.kinds if kind not in self._scripted_kinds])
        return MachineOrigin(
            scenarios=machine.scenarios,
            declared=machine.assertions,
            # An overridden `may` can depend on particular peers. Withholding the choices keeps
            # the shrinker from changing the base.
            choices=() if self._setup.has_own_may else self._base_choices,
            fixed_choices=self._base_choices,
            keeps_times=self._setup.has_own_may,
            base=self.base,
            durations_ms=(machine.max_duration_ms, machine.quiet_ms),
            faults=replace(machine.faults, kinds=rule_fault_kinds),
            is_whole=machine.max_duration_ms is None and not self._runs_until_hosts_end,
            quiet_from_ns=None if stepper is None else stepper.run.quiet_from_ns,
            factory=self._setup.factory,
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
