"""Render a failing example as Python code, which `failure_text.py` puts into the report.

The code drives a state machine called `state`. It interleaves the steps (calls of the user's
rules) with `state.inject(...)` for each fault and `state.advance(...)` for the time in between.
"""

from typing import Any

from msgspec.structs import fields

from simharness.search.example.step import CHECK, Replayed, Step
from simharness.simulator.scenario.faults.custom import CustomFault
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS


class _Script:
    """The lines so far, and the virtual time that executing them would reach."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._now_ns = 0

    def advance(self, to_ns: int) -> None:
        if to_ns <= self._now_ns:
            return
        ms, ns = divmod(to_ns - self._now_ns, NS_PER_MS)
        self.lines.append(f"state.advance(ms={ms}, ns={ns})" if ns else f"state.advance(ms={ms})")
        self._now_ns = to_ns

    def inject(self, fault: object, at_ns: int) -> None:
        self.advance(at_ns)
        self.lines.append(f"state.inject({_to_source(fault)})")

    def add_step(self, step: Step, failed_function: str | None) -> None:
        self.advance(step.at_ns)
        if step.rule != CHECK:
            self.lines.append(step.code)
        if failed_function not in (None, step.rule):
            self.lines.append(f"# now the invariant {failed_function} fails")
        for note in step.notes:
            self.lines += [f"# {line}" for line in note.splitlines()]
        self._now_ns = step.end_ns


def example_code(scenario: Scenario, result: Replayed | None) -> list[str]:
    """Return the lines of code for an example. `result` holds its steps, if it has any."""
    if result is None:
        result = Replayed(scenario, steps=(), injected=())
    steps = [step for step in result.steps if step.at_ns <= scenario.duration_ns]
    faults = list(scenario.mutations)
    for mutation in result.injected:  # the steps will inject these themselves
        if mutation in faults:
            faults.remove(mutation)

    script = _Script()
    for triggered in scenario.triggered:
        script.inject(triggered, at_ns=0)
    for step in steps:
        # A fault that occurs while a step waits has to be scheduled before that step.
        while faults and faults[0].at_ns <= step.end_ns:
            fault = faults.pop(0)
            script.inject(fault, min(fault.at_ns, step.at_ns))
        failed_function = result.error.function if result.error and step is steps[-1] else None
        script.add_step(step, failed_function)
    for fault in faults:
        script.inject(fault, fault.at_ns)
    if result.error is None:  # no step raised, so the failure shows only when the run is judged
        script.advance(scenario.duration_ns)
        script.lines.append("state.judge()")
    return script.lines


def _to_source(value: Any) -> str:
    """Return an expression that builds a fault or one of its values, omitting default arguments."""
    if isinstance(value, tuple):
        items = ", ".join(map(_to_source, value))
        return f"({items},)" if len(value) == 1 else f"({items})"
    if type(value) is int:  # excludes `bool`
        return f"{value:_}"
    if not hasattr(value, "__struct_fields__"):
        return repr(value)
    arguments = []
    for field in fields(value):
        argument = getattr(value, field.name)
        if argument != field.default:
            arguments.append(f"{field.name}={_to_source(argument)}")
    namespace = "sim.scenario." if isinstance(value, LinkRef) else "sim.fault."
    if isinstance(value, CustomFault):
        namespace = ""
    return f"{namespace}{type(value).__name__}({', '.join(arguments)})"
