"""Runs given steps on a new machine, without a search."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Any, Final

from hypothesis.errors import StopTest, UnsatisfiedAssumption
from msgspec.structs import replace

from simharness.model.errors import EngineAbort
from simharness.model.scenario import Scenario
from simharness.properties import _hypothesis
from simharness.properties._hypothesis import Draws, aimed_draws, is_possible
from simharness.properties.steps.runner import StepRunner
from simharness.properties.steps.step import CHECK, TEARDOWN, Replayed, Step, StepError, is_step_error, one_line
from simharness.properties.timeline import Timeline

_ABORTED: Final = "the run of the steps is aborted: {}"


def replay(
    factory: Callable[[], Any], scenario: Scenario, steps: Sequence[Step], draws: Draws | None = None
) -> Replayed:
    """Run steps on a new machine.

    Args:
        factory: Builds the machine.
        scenario: The peers and faults, without the mutations that the steps inject.
        steps: Each one runs at its time, or when the one before it ends.
        draws: The source of their arguments. None takes the choices of each step, and collects notes.
    """
    notes: list[str] = []
    with aimed_draws(notes) if draws is None else nullcontext(draws) as source:
        machine = factory()
        source.serve(machine)
        try:
            timeline = machine._start(scenario, ())  # noqa: SLF001  # no API for users
        except EngineAbort as abort:
            return Replayed(replace(scenario, assertions=()), (), (), left_out=_ABORTED.format(abort))
        return _Replay(machine._steps, timeline, source, notes).run(scenario, steps)  # noqa: SLF001  # as above


class _Replay:
    """One replay, on a machine whose run has begun. `notes` receives what the steps pass to `hypothesis.note`."""

    def __init__(self, steps: StepRunner, timeline: Timeline, draws: Draws, notes: list[str]) -> None:
        self._steps, self._machine, self._timeline = steps, steps.machine, timeline
        self._draws, self._notes = draws, notes

    def run(self, scenario: Scenario, steps: Sequence[Step]) -> Replayed:
        """Take the steps, until one fails."""
        runner, timeline, run = self._steps, self._timeline, self._timeline.run
        left_out, error, is_valid = [], None, True
        try:
            self._check_between_steps()
            for step in steps:
                timeline.advance(step.at_ns)
                if step.rule != CHECK:
                    self._check_between_steps()
                if step.rule != CHECK or runner.checked_at_ns < run.now_ns:
                    left_out += self._repeat(step)
            timeline.advance(scenario.duration_ns)
        except EngineAbort as abort:
            left_out.append(_ABORTED.format(abort))
        except (StopTest, UnsatisfiedAssumption):
            left_out, is_valid = ["`assume` or a strategy rejects the steps"], False
        except BaseException as raised_error:
            if not (runner.running and is_step_error(raised_error)):
                raise
            error = StepError(runner.running, raised_error)
        finally:
            runner.clean_up(run)
        return Replayed(
            scenario=replace(run.scenario(scenario.name), assertions=()),
            steps=tuple(runner.taken),
            injected=tuple([mutation for mutation in timeline.of_steps if mutation in run.mutations]),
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
            self._steps.taken.pop()  # it has passed, and needs no line of its own

    def _repeat(self, step: Step) -> list[str]:
        """Take one given step; return how it differs from what was given."""
        draws, notes = self._draws, self._notes
        candidates = self._steps.initializers or self._steps.parts.rules
        chosen = next((item for item in candidates if item.function.__name__ == step.rule), None)
        if step.rule not in (CHECK, TEARDOWN) and (chosen is None or not is_possible(self._machine, chosen)):
            return [
                f"the step {step.rule} is left out: the property has no such rule now, or its precondition is false"
            ]
        draws.aim(step.choices)
        at_ns, first, code = self._machine.now_ns, len(draws.choices), list[str]()
        drawn, known = list[tuple[int, str]](), len(self._machine.names_list)
        arguments = {} if chosen is None else _hypothesis.draw_arguments(draws, chosen, drawn)
        try:
            self._steps.running = step.rule
            if chosen is not None:
                self._steps.initializers = [item for item in self._steps.initializers if item is not chosen]
                _hypothesis.run_rule(self._machine, chosen, arguments, code)
            if step.rule == TEARDOWN:
                self._steps.tear_down()
            else:
                self._machine.check_invariants()
        finally:
            text = one_line(code[0]) if code else f"state.{step.rule}()"
            choices, made = draws.choices[first:], tuple(self._machine.names_list[known:])
            used = tuple([(index - first, name) for index, name in drawn if index >= first])
            self._steps.taken.append(
                Step(at_ns, step.rule, choices, text, self._machine.now_ns, tuple(notes), made, used)
            )
            notes.clear()
        self._steps.running = ""
        # Arguments that are built from the values of bundles change with the answers of the system.
        is_same = not step.code or (
            choices == step.choices if known else step.code.partition("state.")[2] == text.partition("state.")[2]
        )
        return [] if is_same else [f"the step {step.code} is now {text}; let the property write the file again"]
