"""An example as Python code, for the report of a failure."""

from typing import Any

from msgspec.structs import fields

from simharness.search.example.step import CHECK, Replayed
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS


def example_code(scenario: Scenario, result: Replayed | None) -> list[str]:
    """Return the faults and the steps of an example as statements about `state`, in order of time."""
    steps = [step for step in (result.steps if result else ()) if step.at_ns <= scenario.duration_ns]
    faults = list(scenario.mutations)
    for mutation in result.injected if result else ():
        if mutation in faults:
            faults.remove(mutation)
    lines, now_ns = [f"state.inject({_source(fault)})" for fault in scenario.triggered], 0

    def advance(to_ns: int) -> None:
        nonlocal now_ns
        if to_ns > now_ns:
            ms, ns = divmod(to_ns - now_ns, NS_PER_MS)
            lines.append(f"state.advance(ms={ms}{f', ns={ns}' if ns else ''})")
            now_ns = to_ns

    for step in (*steps, None):
        # A fault that comes while a step waits has to be injected before that step.
        while faults and (step is None or faults[0].at_ns <= step.end_ns):
            advance(faults[0].at_ns if step is None else min(faults[0].at_ns, step.at_ns))
            lines.append(f"state.inject({_source(faults.pop(0))})")
        if step is None:
            break
        advance(step.at_ns)
        failed = result.error.function if result and result.error and step is steps[-1] else step.rule
        lines += [] if step.rule == CHECK else [step.code]
        lines += [f"# now the invariant {failed} fails"] if failed != step.rule else []
        lines += [f"# {line}" for note in step.notes for line in note.splitlines()]
        now_ns = step.end_ns
    if result is None or result.error is None:
        advance(scenario.duration_ns)
        lines.append("state.judge()")
    return lines


def _source(value: Any) -> str:
    """Return a mutation as the call that builds it, without the fields that have their default."""
    if isinstance(value, tuple):
        return f"({', '.join(map(_source, value))}{',' if len(value) == 1 else ''})"
    if not hasattr(value, "__struct_fields__"):
        return f"{value:_}" if type(value) is int else repr(value)
    given = [(field.name, getattr(value, field.name), field.default) for field in fields(value)]
    arguments = ", ".join(f"{name}={_source(item)}" for name, item, default in given if item != default)
    return f"sim.{'scenario.' if isinstance(value, LinkRef) else 'fault.'}{type(value).__name__}({arguments})"
