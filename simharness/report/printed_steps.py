"""Print a failing example of a property as Hypothesis prints its steps: whole, and as code that can be pasted.

The code drives a state machine called `state`. It interleaves the calls of the user's rules with the rule of each
fault, and with `state.advance(...)` for the time in between. A fault without a rule becomes `state.inject(...)`.
"""

from collections.abc import Container
from textwrap import shorten
from typing import Any, Final

from msgspec.structs import fields

from simharness.search.example.step import CHECK, Replayed, Step
from simharness.search.failures import SHARED_STATE, Failure
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.custom import CustomFault
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.simulator.scenario.triggers import Triggered
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support.units import NS_PER_MS

_MAX_PEER_GROUPS: Final = 4
_MAX_COMMENT_LENGTH: Final = 150
_SHOWN_LINK_SETTINGS: Final = ("latency_ns", "jitter_stddev_ns", "loss_prob_ppm", "reorder_prob_ppm")


def printed_steps(failure: Failure, file: str) -> list[str]:
    """Return code that repeats a property's failure, given its scenario file. Comments name the peers and the links."""
    scenario = failure.scenario
    discovery = failure.discovery
    if not discovery.machine or failure.kind == SHARED_STATE or scenario.test is not None:
        return []
    comments = [*_peer_comments(scenario), _link_comment(scenario)]
    return [
        "Failing test case:",
        *(f"# {shorten(comment, _MAX_COMMENT_LENGTH)}" for comment in comments),
        f"state = {discovery.machine}.from_file({file!r})",
        *_step_lines(scenario, failure.replayed, discovery.fault_rules),
    ]


class _Script:
    """The lines so far, and the virtual time that executing them would reach."""

    def __init__(self, fault_rules: Container[str]) -> None:
        self._fault_rules = fault_rules
        self.lines: list[str] = []
        self._now_ns = 0

    def advance(self, to_ns: int) -> None:
        if to_ns <= self._now_ns:
            return
        ms, ns = divmod(to_ns - self._now_ns, NS_PER_MS)
        self.lines.append(f"state.advance(ms={ms}, ns={ns})" if ns else f"state.advance(ms={ms})")
        self._now_ns = to_ns

    def inject(self, fault: Mutation | Triggered, at_ns: int) -> None:
        self.advance(at_ns)
        rule, argument = ("after_event", (fault,)) if isinstance(fault, Triggered) else (fault.kind, fault)
        if rule in self._fault_rules and rule.isidentifier():
            self.lines.append(f"state.{rule}(fault={_to_source(argument)})")
        else:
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


def _step_lines(scenario: Scenario, result: Replayed | None, fault_rules: Container[str]) -> list[str]:
    """Return a line for each call. `result` holds the calls of the user's rules, if there are any."""
    if result is None:
        result = Replayed(scenario, steps=(), injected=())
    steps = [step for step in result.steps if step.at_ns <= scenario.duration_ns]
    faults = list(scenario.mutations)
    for mutation in result.injected:  # the steps will inject these themselves
        if mutation in faults:
            faults.remove(mutation)

    script = _Script(fault_rules)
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


def _peer_comments(scenario: Scenario) -> list[str]:
    """Return a line for each group of peers with the same kind and settings."""
    ids_by_description: dict[str, list[str]] = {}
    for peer in scenario.peers:
        # Shorten first, so that peers share a line if they differ only in settings that are cut off.
        description = shorten(f"{peer.kind} {_config_text(scenario, peer)}", _MAX_COMMENT_LENGTH)
        ids_by_description.setdefault(description, []).append(peer.id)
    comments = [f"{', '.join(ids)}: {description}" for description, ids in ids_by_description.items()]
    return comments[:_MAX_PEER_GROUPS]


def _link_comment(scenario: Scenario) -> str:
    settings = as_table(scenario.default_link)
    shown = [f"{name}={value}" for name, value in settings.items() if value and name in _SHOWN_LINK_SETTINGS]
    return f"links: {', '.join(shown)}"


def _config_text(scenario: Scenario, peer: PeerDecl) -> str:
    """Return the settings of a peer that are not the defaults of its kind."""
    kind = KINDS.get(peer.kind)
    ids = tuple([other.id for other in scenario.peers])
    facts = PeerFacts(
        id=peer.id, initial_state=peer.initial_state, tick_period_ns=scenario.tick_period_ns(peer), peer_ids=ids
    )
    defaults = {} if kind is None or not peer.kind_config else resolve_config(kind, {}, facts).config
    return ", ".join(f"{name}={value!r}" for name, value in peer.kind_config.items() if defaults.get(name) != value)
