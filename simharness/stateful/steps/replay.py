"""Runs given steps on a new machine, without a search."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Any, Final

from msgspec.structs import replace

from simharness.search.draws._hypothesis import REJECTED, Draws, aimed_draws
from simharness.search.example.saved_step import SavedStep
from simharness.search.example.step import CHECK, TEARDOWN, Replayed, Step, StepError, is_skip, is_step_error
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful._hypothesis import is_possible
from simharness.stateful.steps.runner import StepRunner, tracking_checkers
from simharness.stateful.steps.values import MissingValueError, StepValues
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.errors import EngineAbort
from simharness.support.interrupts import is_interrupt

_ABORTED: Final = "the run of the steps is aborted: {}"


def replay(
    factory: Callable[[], Any], scenario: Scenario, steps: Sequence[Step | SavedStep], draws: Draws | None = None
) -> Replayed:
    """Run steps on a new machine.

    Args:
        factory: Builds the machine.
        scenario: The peers and faults, without the mutations that the steps inject.
        steps: Each one runs at its time, or when the one before it ends.
        draws: The source of their arguments. None takes the choices or the saved values of each step, and collects notes.
    """
    notes: list[str] = []
    with aimed_draws(notes) if draws is None else nullcontext(draws) as source, tracking_checkers():
        machine = factory()
        source.serve(machine)
        try:
            stepper = machine._start(scenario, ())  # noqa: SLF001  # no API for users
        except EngineAbort as abort:
            return Replayed(replace(scenario, assertions=()), (), (), left_out=_ABORTED.format(abort))
        return _Replay(machine._steps, stepper, source, notes).run(scenario, steps)  # noqa: SLF001  # as above


class _Replay:
    """One replay, on a machine whose run has begun. `notes` receives what the steps pass to `hypothesis.note`."""

    def __init__(self, steps: StepRunner, stepper: TimeStepper, draws: Draws, notes: list[str]) -> None:
        self._steps, self._machine, self._stepper = steps, steps.machine, stepper
        self._values, self._notes = StepValues(steps.machine, draws), notes

    def run(self, scenario: Scenario, steps: Sequence[Step | SavedStep]) -> Replayed:
        """Take the steps, until one fails."""
        runner, stepper, run = self._steps, self._stepper, self._stepper.run
        left_out, error, is_valid = [], None, True
        try:
            self._check_between_steps()
            for number, step in enumerate(steps, 1):
                stepper.advance(step.at_ns)
                if step.rule != CHECK:
                    self._check_between_steps()
                if step.rule != CHECK or runner.checked_at_ns < run.now_ns:
                    left_out += self._repeat(step, is_last=number == len(steps))
            stepper.advance(scenario.duration_ns)
        except EngineAbort as abort:
            left_out.append(_ABORTED.format(abort))
        except MissingValueError as missing:
            left_out.append(f"the steps end early: {missing}")
        except REJECTED:
            left_out, is_valid = ["`assume` or a strategy rejects the steps"], False
        except BaseException as raised_error:
            if runner.running and is_step_error(raised_error):
                error = StepError(runner.running, raised_error)
            elif is_skip(raised_error) and not is_interrupt(raised_error):  # in a shrink, or outside of pytest
                left_out, is_valid = ["a step skips the test"], False
            else:
                raise
        finally:
            self._values.begin(Step(run.now_ns, TEARDOWN))  # it must not get what the failed step has left
            runner.clean_up(run)
        return Replayed(
            scenario=replace(run.scenario(scenario.name), assertions=()),
            steps=tuple(runner.taken),
            injected=tuple([mutation for mutation in stepper.of_steps if mutation in run.mutations]),
            error=error,
            left_out=left_out[0] if left_out else "",
            is_valid=is_valid,
            functions=tuple([item.function.__name__ for part in runner.parts for item in part]),
            dispatches=run.dispatches,
        )

    def _check_between_steps(self) -> None:
        """Check the invariants at the start and after a pause, as a search does. They may remember what they have seen."""
        if self._steps.checked_at_ns < self._machine.now_ns:
            self._repeat(Step(self._machine.now_ns, CHECK))
            self._steps.taken.pop()  # it has passed, and needs no separate line

    def _repeat(self, step: Step | SavedStep, *, is_last: bool = False) -> list[str]:
        """Take one given step; return how it differs from what was given."""
        runner, machine, values = self._steps, self._machine, self._values
        candidates = runner.initializers or runner.parts.rules
        chosen = next((item for item in candidates if item.function.__name__ == step.rule), None)
        if step.rule not in (CHECK, TEARDOWN) and (chosen is None or not is_possible(machine, chosen)):
            return [
                f"the step {step.rule} is left out: the property has no such rule now, or its precondition is false"
            ]
        at_ns = machine.now_ns
        values.begin(step)
        arguments = {} if chosen is None else values.draw_arguments(chosen)
        try:
            runner.running = step.rule
            if chosen is not None:
                runner.initializers = [item for item in runner.initializers if item is not chosen]
                values.add_result(chosen, chosen.function(machine, **arguments))
            if step.rule == TEARDOWN:
                runner.tear_down()
            else:
                machine.check_invariants()
        finally:
            taken = values.end(Step(at_ns, step.rule, end_ns=machine.now_ns, notes=tuple(self._notes)))
            runner.taken.append(taken)
            self._notes.clear()
        runner.running = ""
        differences = values.differences
        if isinstance(step, SavedStep) and taken.saved is not None:
            more = len(taken.saved.draws) - len(step.draws)
            if more < 0 or (more and not is_last):  # after a fix, the last step continues past its former failure
                differences.append(f"it now draws {len(taken.saved.draws)} values, not {len(step.draws)}")
        return [f"in the step {step.rule}, {item}; let the property write the file again" for item in differences]
