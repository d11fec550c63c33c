"""Replay recorded steps on a fresh machine, outside Hypothesis' loop.

A *step* is one call of a user's rule, of the invariants (`CHECK`), or of `teardown`. The shrinker
replays `Step`s, which hold Hypothesis' random choices. A scenario file replays `SavedStep`s, which
hold the drawn values.

The code or the scenario may have changed since the steps were recorded, so a step may now be
impossible or draw other values. The first such *deviation* is reported in `Replayed.left_out`.

A replay can end in four ways:

- All steps run, apart from impossible ones, which are skipped as deviations.
- The user's code raises an exception, which becomes `Replayed.error`.
- The engine aborts, or a saved value cannot be built. Both count as deviations.
- A step skips the test or fails an `assume`, or `may` forbids a fault. A search would discard such an example, so
  `Replayed.is_valid` is False and the shrinker discards it too.
"""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Any, Final

from msgspec.structs import replace

from simharness.search.draws._hypothesis import REJECTED, Draws, replayed_draws
from simharness.search.example.saved_step import SavedStep
from simharness.search.example.step import CHECK, TEARDOWN, Replayed, Step, StepError, is_skip, is_step_error
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.steps.runner import StepRunner, tracking_checkers
from simharness.stateful.steps.values import MissingValueError, StepValues
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.errors import EngineAbort
from simharness.support.interrupts import is_interrupt

_ABORTED: Final = "the run of the steps is aborted: {}"


def replay(
    factory: Callable[[], Any],
    scenario: Scenario,
    steps: Sequence[Step | SavedStep],
    draws: Draws | None = None,
    guarded: Sequence[Mutation] = (),
) -> Replayed:
    """Run steps on a new machine.

    Args:
        factory: Builds the machine.
        scenario: The peers and faults, without the mutations that the steps inject.
        steps: Each one runs at its time, or when the one before it ends.
        draws: The source of their arguments. None takes the choices or the saved values of each step, and collects notes.
        guarded: The faults of `scenario` to which the machine's `may` must agree.
    """
    notes: list[str] = []
    with replayed_draws(notes) if draws is None else nullcontext(draws) as source, tracking_checkers():
        machine = factory()
        source.serve(machine)
        try:
            stepper = machine._start(scenario, ())  # noqa: SLF001  # no API for users
        except EngineAbort as abort:
            return Replayed(replace(scenario, assertions=()), (), (), left_out=_ABORTED.format(abort))
        return _Replay(machine._steps, stepper, source, notes, guarded).run(scenario, steps)  # noqa: SLF001  # as above


class _Replay:
    """One replay, on a machine whose run has begun. `notes` receives what the steps pass to `hypothesis.note`."""

    def __init__(
        self, runner: StepRunner, stepper: TimeStepper, draws: Draws, notes: list[str], guarded: Sequence[Mutation]
    ) -> None:
        self._runner = runner
        self._machine = runner.machine
        self._stepper = stepper
        self._values = StepValues(runner.machine, draws)
        self._notes = notes
        self._unallowed = list(guarded)
        """The guarded faults to which `may` has not agreed so far."""
        stepper.offer_to_rule = self._ask_may
        for fault in guarded:
            stepper.propose(fault)

    def _ask_may(self, _due: Mutation | None = None) -> bool:
        """Ask about the faults of this instant. Return False, because the scenario already has them."""
        for fault in [fault for fault in self._unallowed if fault.at_ns == self._machine.now_ns]:
            with self._machine._proposing(fault) as is_allowed:  # noqa: SLF001  # no API for users
                if is_allowed:
                    self._unallowed.remove(fault)
        return False

    def run(self, scenario: Scenario, steps: Sequence[Step | SavedStep]) -> Replayed:
        """Replay the steps until one fails, and close the run. Call this only once."""
        runner = self._runner
        stepper = self._stepper
        run = self._stepper.run
        deviations: list[str] = []
        error = None
        is_valid = True
        try:
            self._replay_steps(steps, deviations)
            stepper.advance(scenario.duration_ns)
        except EngineAbort as abort:
            deviations.append(_ABORTED.format(abort))
        except MissingValueError as missing:
            deviations.append(f"the steps end early: {missing}")
        except REJECTED:
            deviations = ["`assume` or a strategy rejects the steps"]
            is_valid = False
        except BaseException as raised_error:
            if runner.running and is_step_error(raised_error):
                error = StepError(runner.running, raised_error)
            elif is_skip(raised_error) and not is_interrupt(raised_error):  # in a shrink, or outside of pytest
                deviations = ["a step skips the test"]
                is_valid = False
            else:
                raise
        finally:
            # `clean_up` may call `teardown`, which must not draw a failed step's leftover values.
            self._values.begin(Step(run.now_ns, TEARDOWN))
            runner.clean_up(run)
        return Replayed(
            scenario=replace(run.scenario(scenario.name), assertions=()),
            steps=tuple(runner.taken),
            injected=tuple([mutation for mutation in stepper.injected_by_steps if mutation in run.mutations]),
            error=error,
            left_out=deviations[0] if deviations else "",
            is_valid=is_valid and all(fault.at_ns >= run.now_ns for fault in self._unallowed),
            functions=tuple([item.function.__name__ for part in runner.parts for item in part]),
            dispatches=run.dispatches,
        )

    def _replay_steps(self, steps: Sequence[Step | SavedStep], deviations: list[str]) -> None:
        """Run each step at its time. `deviations` is extended in place, so that it survives an exception."""
        self._check_between_steps()
        for number, step in enumerate(steps, 1):
            self._stepper.advance(step.at_ns)
            if step.rule != CHECK:
                self._check_between_steps()
            elif self._runner.checked_at_ns >= self._stepper.run.now_ns:
                continue  # the invariants have already been checked at this instant
            deviations.extend(self._replay_step(step, is_last=number == len(steps)))

    def _check_between_steps(self) -> None:
        """Check the invariants at the start and after each pause.

        A search does the same, and the replay must match it because invariants can keep state.
        """
        if self._runner.checked_at_ns < self._machine.now_ns:
            self._replay_step(Step(self._machine.now_ns, CHECK))
            self._runner.taken.pop()  # a check that passes is not worth saving as a step

    def _replay_step(self, step: Step | SavedStep, *, is_last: bool = False) -> list[str]:
        """Run and record one step, and return a message for each deviation."""
        runner = self._runner
        machine = self._machine
        values = self._values
        rule = runner.find_possible_rule(step.rule)
        if rule is None and step.rule not in (CHECK, TEARDOWN):
            return [
                f"the step {step.rule} is left out: the property has no such rule now, or its precondition is false"
            ]
        at_ns = machine.now_ns
        values.begin(step)
        arguments = {} if rule is None else values.draw_arguments(rule)
        try:
            runner.run_replayed(step.rule, rule, arguments, on_result=values.add_result)
        finally:
            # Record a failing step too, since it is needed to reproduce the failure.
            taken = values.end(Step(at_ns, step.rule, end_ns=machine.now_ns, notes=tuple(self._notes)))
            runner.taken.append(taken)
            self._notes.clear()
        self._ask_may()  # a search may have injected a fault between two steps of one instant
        return self._describe_deviations(step, taken, is_last=is_last)

    def _describe_deviations(self, step: Step | SavedStep, taken: Step, *, is_last: bool) -> list[str]:
        """Compare the values that a step has just drawn with those that were saved."""
        differences = list(self._values.differences)
        if isinstance(step, SavedStep) and taken.saved is not None:
            expected = len(step.draws)
            actual = len(taken.saved.draws)
            # Once the bug is fixed, the last step continues past its failure and may draw more.
            if actual < expected or (actual > expected and not is_last):
                differences.append(f"it now draws {actual} values, not {expected}")
        return [f"in the step {step.rule}, {text}" for text in differences]
