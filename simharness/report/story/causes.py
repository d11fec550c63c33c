"""Puts the `Explanation` of a failure into words, for the terminal and the run page.

`search/shrink/causes.py` reruns a failing scenario to learn which faults the failure needs, and at
what time it became certain. A `Cause` is one of three things: a mutation at a fixed time, a mutation
that an event triggers (`Triggered`), or the name of a network setting, such as `loss_prob_ppm`.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from simharness.search.shrink.causes import REDRAWN_RUNS, SEEDS, Cause, Explanation, Needed
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.registry import driver_plugins
from simharness.simulator.scenario.triggers import Triggered, mutation_of
from simharness.support.units import seconds

_IMPAIRMENTS: Final = {
    "loss_prob_ppm": "message loss",
    "reorder_prob_ppm": "reordering of messages",
    "jitter_stddev_ns": "jitter: latency differs between messages",
    "cold_dial_penalty_ns": "slow first message of a connection",
    "dial_failure_prob_ppm": "connections that fail",
    "dial_timeout_ns": "time that a failed connection takes",
    "bandwidth_bps": "slow links",
    "ingress_capacity_bps": "slow input of relays",
    "egress_capacity_bps_per_link": "slow output of relays",
}


def name_faults(causes: Iterable[Cause]) -> list[str]:
    """Describe each fault with its time. Faults that differ only in their time share a description."""
    causes_by_label: dict[str, list[Cause]] = {}
    for cause in causes:
        causes_by_label.setdefault(_label(cause), []).append(cause)
    descriptions = []
    for label, group in causes_by_label.items():
        times = [_time_text(cause) for cause in sorted(group, key=_time_order)]
        descriptions.append(label + _join_times(times))
    return descriptions


def _time_order(cause: Cause) -> tuple[int, int]:
    if isinstance(cause, str):
        return 0, 0
    if isinstance(cause, Triggered):
        return cause.after.nth, cause.after.delay_ns
    return 0, cause.at_ns


def _join_times(times: Sequence[str]) -> str:
    """Summarise sorted results of `_time_text`, as in `, 3 times, at 1.000 s to 2.000 s`."""
    if len(times) == 1:
        return times[0]
    text = f", {len(times)} times{times[0]}"
    if times[-1] != times[0]:
        text += " to " + times[-1].removeprefix(", ").removeprefix("at ")
    return text


def _label(cause: Cause) -> str:
    if isinstance(cause, str):
        return _IMPAIRMENTS[cause]
    mutation = mutation_of(cause)
    peer = getattr(mutation, "peer", None)
    label = mutation.describe()
    return f"{peer}: {label}" if peer else label


def _time_text(cause: Cause) -> str:
    """Return a suffix for the label, such as `, at 1.000 s`. A network setting has no time."""
    if isinstance(cause, str):
        return ""
    if isinstance(cause, Triggered):
        trigger = cause.after
        if driver_plugins() and (period := driver_kind().periods.get(trigger.event)):
            return f", {seconds(trigger.delay_ns)} into {period} {trigger.nth}"
        of_peers = f" of {', '.join(trigger.peers)}" if trigger.peers else ""
        return f", {seconds(trigger.delay_ns)} after {trigger.counted} {trigger.nth}{of_peers}"
    return f", at {seconds(cause.at_ns)}"


def _replacements(explanation: Explanation) -> list[Sequence[Cause]]:
    """Return the possible replacements for each needed fault, grouped as in `name_faults`.

    A group of several faults gets no replacements.
    """
    groups: dict[str, list[Needed]] = {}
    for needed_fault in explanation.needed:
        groups.setdefault(_label(needed_fault.cause), []).append(needed_fault)
    return [group[0].instead if len(group) == 1 else () for group in groups.values()]


def needed_faults(explanation: Explanation) -> list[tuple[str, list[str]]]:
    """Describe each needed fault, paired with the descriptions of the faults that could replace it."""
    needed = name_faults(needed_fault.cause for needed_fault in explanation.needed)
    return list(zip(needed, map(name_faults, _replacements(explanation)), strict=True))


def unneeded_faults(explanation: Explanation) -> list[str]:
    """Describe the faults that are neither needed nor listed as a replacement by `needed_faults`."""
    replacements = [cause for group in _replacements(explanation) for cause in group]
    return name_faults(cause for cause in explanation.others if cause not in replacements)


def describe_failing_seeds(explanation: Explanation) -> str:
    """Say how many seeds fail when only the needed faults are injected."""
    failing_seeds = f"{explanation.failing} of {SEEDS} seeds fail."
    if not explanation.needed:
        return f"Without any fault, {failing_seeds}"
    if not explanation.is_complete:
        return f"With these faults alone, {failing_seeds} Fewer may be enough: more runs can tell."
    if len(explanation.needed) == 1:
        return f"With this fault alone, {failing_seeds} Without it, none does."
    return f"With these faults alone, {failing_seeds} Without any one of them, none does."


def describe_certainty(explanation: Explanation) -> str:
    """Say at what time the failure became certain, whatever random numbers were drawn afterwards."""
    if not explanation.over_time:
        return "It is not measured for the steps of a property."
    if explanation.certain_ns is None:
        return "It was not certain before it happened: other random numbers can still prevent it."
    if explanation.certain_ns == 0 and explanation.failing < SEEDS:
        return "The seed decides it before the run begins: by the times of first ticks, or by what hosts draw when they are built."
    since = "the start" if explanation.certain_ns == 0 else seconds(explanation.certain_ns)
    return f"All {REDRAWN_RUNS} runs with other random numbers from {since} on fail too."
