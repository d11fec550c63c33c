"""`MachineExample`: one example of a property, from its first draw until the judge gets it."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, NamedTuple, Protocol

from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption
from msgspec.structs import replace

from simharness.search.coverage.counters import needs_observer
from simharness.search.coverage.goals import CLAIM, EFFECT, Goal, GoalKind, Goals
from simharness.search.coverage.vacuity import goals_of_faults
from simharness.search.declared_assertions import Declared
from simharness.search.draws._hypothesis import Draws
from simharness.search.example.step import StepError, is_step_error
from simharness.search.example.while_working import is_one_program, let_program_end
from simharness.search.faults.allowed import Faults
from simharness.search.faults.effects import Effects
from simharness.search.faults.kinds import FAULTS, suited_to
from simharness.search.faults.state import FaultState
from simharness.search.judge import Judge
from simharness.search.judge_run import Example, run_example
from simharness.search.loop import RUNS_TWICE
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.assertions import worst_outcome
from simharness.simulator.scenario.mutations import kind_of, mutation_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.stateful import _hypothesis
from simharness.stateful.fault_injectors.policy import Policy
from simharness.stateful.hypothesis_loop import Keep, hand_over
from simharness.stateful.machine_origin import MachineOrigin
from simharness.stateful.steps.rules_hold import with_rules_hold
from simharness.stateful.steps.runner import StepRunner
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.errors import ArgumentError, EngineAbort
from simharness.support.run_context.progress import at_checkpoints
from simharness.support.safe_repr import describe_exception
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
    factory: partial[Any]
    """Builds the machine again, to replay its steps."""
    claims: Sequence[str]
    """The names of the user's functions that can fail."""
    has_own_fault_rules: bool
    has_own_may: bool


class MachineExample:
    """One example of a search. Building it draws its scenario, the policy of its faults, and its rules."""

    def __init__(self, machine: Property, setup: Setup, steps: StepRunner, draws: Draws) -> None:
        self._machine, self._setup, self._steps = machine, setup, steps
        self.base, self._base_choices = draws.with_choices(machine.scenarios)
        allowed = machine.faults
        if allowed.is_default:
            allowed = suited_to(allowed, FaultState(self.base, kinds_of(self.base, setup.kinds), allowed.peers))
        # Some injectors do not ask the rules, so they would ignore the limits that a subclass puts on faults.
        is_limited = setup.has_own_may or setup.has_own_fault_rules
        self._policy = Policy.draw(draws, allowed, self.base, may_skip_rules=not is_limited)
        self._runs_twice = draws(RUNS_TWICE)
        steps.draw_rules(draws)
        max_ms = machine.max_duration_ms
        self.last_ns = self.base.duration_ns if max_ms is None else max_ms * NS_PER_MS
        """The latest time for rules."""
        self.goals: Goals = {}
        self._scripted = [kind_of(mutation_of(fault)) for fault in faults_of(self.base)]
        self._effects = Effects()
        self._stepper: TimeStepper | None = None

    @property
    def observer(self) -> Effects | None:
        """The observer of the run. It costs time at each message, so it is None if no fault can need it."""
        kinds = (*self._policy.kinds, *[kind for kind in self._scripted if kind in FAULTS])
        return self._effects if needs_observer(kinds) or self._machine.quiet_ms or self._steps.own_code else None

    @property
    def _runs_on(self) -> bool:
        """Whether one program may run beyond its scenario. Only its own errors count then, so no claim depends on the duration."""
        machine = self._machine
        has_claims = machine.assertions or self._steps.own_code
        return is_one_program(self.base) and machine.max_duration_ms is None and not (machine.quiet_ms or has_claims)

    def start(self, stepper: TimeStepper, draws: Draws) -> None:
        """Give a new run of `base` its fault injector."""
        self._stepper, faults, claims = stepper, self._machine.faults, self._setup.claims
        self._steps.start_recording()
        self.goals = goals_of_faults(faults, stepper.run.fault_state)
        self.goals |= {EFFECT: False} if any(kind in FAULTS for kind in self._scripted) else {}
        self.goals |= {Goal(GoalKind.STEP, name): False for name in claims} | {CLAIM: bool(claims)}
        stepper.allowed_ends = faults.kinds
        stepper.injector, self.pace = self._policy.start(draws, stepper.run, self.last_ns)

    def end(self, error: BaseException | None, judge: Judge | Keep) -> None:
        """Take the last steps, unless an error has ended the example. Then hand it to the judge, and close the run."""
        __tracebackhide__ = True
        stepper = self._stepper
        if stepper is None:
            if isinstance(error, EngineAbort):  # a host cannot be built
                empty: dict[str, Any] = {"mutations": (), "triggered": (), "snapshots": (), "assertions": ()}
                self._hand_over(self._run(replace(self.base, name=self._machine.name, duration_ns=1, **empty)), judge)
            return
        try:
            if error is None:
                try:
                    stepper.advance(self.last_ns if self._machine.max_duration_ms is None else 0)
                    stepper.finish(self._machine.quiet_ms)
                    if self._runs_on:
                        let_program_end(stepper.run)
                    self._steps.take_last_steps()
                except BaseException as last_error:
                    self._conclude(stepper, last_error, judge)
                    raise
            self._conclude(stepper, error, judge)
        finally:
            self._steps.clean_up(stepper.run)

    def _conclude(self, stepper: TimeStepper, error: BaseException | None, judge: Judge | Keep) -> None:
        """Judge the example, unless an error has ended it that is not a failure of the system, as that of `assume`."""
        __tracebackhide__ = True
        failed_in, run, name, limits = self._steps.running, stepper.run, self._machine.name, self._setup.limits
        if isinstance(judge, Judge) and _hypothesis.has_target():
            rule = "the examples of a property are independent, so no score can guide them. Remove the call, or use `event`"
            raise ArgumentError("hypothesis.target", rule)
        self._steps.close_step()
        if run.abort is None and (error is None or isinstance(error, AssertionFailedError)):
            with suppress(EngineAbort):  # it is in `run.abort` then
                example = Example(run.finish(name), self._effects, limits)
        elif run.abort is None:
            if not (error is not None and failed_in and is_step_error(error)):
                if isinstance(error, UnsatisfiedAssumption) and isinstance(judge, Judge):
                    judge.abandon()
                return
            example = self._example_of(stepper, StepError(failed_in, error))
        if run.abort is not None:
            example = Example(run.aborted(name, run.abort), self._effects, limits)
        elif isinstance(error, AssertionFailedError) and worst_outcome(example.run.verdicts) != "Fail":
            rule = (
                "failed after a step and holds with later events; remove `safety=True`, or derive it from `Assertion`"
            )
            raise ArgumentError(kind_of(example.run.scenario.assertions[0]), rule) from None
        goals = self.goals | {Goal(GoalKind.STEP, claim): claim in self._steps.called for claim in self._setup.claims}
        self._hand_over(example._replace(goals=goals | run.goals(example.run.scenario.duration_ns)), judge)

    def _example_of(self, stepper: TimeStepper, error: StepError) -> Example:
        """Return the example of a step that has failed. Its run is cut short, so its other assertions say nothing."""
        scenario = stepper.run.scenario(self._machine.name)
        example = self._run(with_rules_hold(scenario, self._setup.factory, self._steps.taken, stepper.of_steps, error))
        return example._replace(step_error=f"{error.function} raised {describe_exception(error.error)}")

    def _run(self, scenario: Scenario) -> Example:
        with at_checkpoints(None):  # this run repeats a failure, which the end of the search's time must not discard
            return run_example(scenario, self._setup.kinds, self._setup.limits)

    def _hand_over(self, example: Example, judge: Judge | Keep) -> None:
        __tracebackhide__ = True
        hand_over(judge, example, self.origin, twice=self._runs_twice)

    def origin(self) -> MachineOrigin:
        """Return what the property could have drawn in place of this example."""
        machine, stepper = self._machine, self._stepper
        of_rules = tuple([kind for kind in machine.faults.kinds if kind not in self._scripted])
        return MachineOrigin(
            scenarios=machine.scenarios,
            declared=machine.assertions,
            # A subclass that limits faults by its own `may` can rely on its peers. Without choices, the base stays.
            choices=() if self._setup.has_own_may else self._base_choices,
            fixed_choices=self._base_choices,
            base=self.base,
            durations_ms=(machine.max_duration_ms, machine.quiet_ms),
            faults=replace(machine.faults, kinds=of_rules),
            is_whole=machine.max_duration_ms is None and not self._runs_on,
            quiet_from_ns=None if stepper is None else stepper.run.quiet_from_ns,
            factory=self._setup.factory,
            steps=tuple(self._steps.taken),
            injected=() if stepper is None else tuple(stepper.of_steps),
            initial=tuple([item.function.__name__ for item in self._steps.parts.initializers]),
        )
