"""The explanation of a failure in words, for the terminal and the page: which faults it needs, and from when on it was certain."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from simharness.report.story.run_report import fault_label, seconds
from simharness.search.shrink.causes import REDRAWN_RUNS, SEEDS, Cause, Explanation, Needed
from simharness.simulator.scenario.mutations import Triggered, mutation_of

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
    """Return a description of each fault, with its time. Those that differ only in their time have one description."""
    groups: dict[str, list[Cause]] = {}
    for cause in causes:
        groups.setdefault(_label(cause), []).append(cause)
    return [label + _join_times([*map(_time_text, sorted(group, key=_time_order))]) for label, group in groups.items()]


def _time_order(cause: Cause) -> tuple[int, int]:
    if isinstance(cause, Triggered):
        return cause.after.nth, cause.after.delay_ns
    return 0, 0 if isinstance(cause, str) else cause.at_ns


def _join_times(times: Sequence[str]) -> str:
    """Join the results of `_time_text` for faults that are alike."""
    if len(times) == 1:
        return times[0]
    last = "" if times[-1] == times[0] else f" to {times[-1].removeprefix(', ').removeprefix('at ')}"
    return f", {len(times)} times{times[0]}{last}"


def _label(cause: Cause) -> str:
    if isinstance(cause, str):
        return _IMPAIRMENTS[cause]
    mutation = mutation_of(cause)
    peer = getattr(mutation, "peer", None)
    return f"{peer + ': ' if peer else ''}{fault_label(msgspec.to_builtins(mutation))}"


def _time_text(cause: Cause) -> str:
    if isinstance(cause, str):
        return ""
    if isinstance(cause, Triggered):
        counted = f" of {', '.join(cause.after.peers)}" if cause.after.peers else ""
        return f", {seconds(cause.after.delay_ns)} after {cause.after.counted} {cause.after.nth}{counted}"
    return f", at {seconds(cause.at_ns)}"


def _replacements(explanation: Explanation) -> list[Sequence[Cause]]:
    """Return the faults that can take the place of each needed one. Several alike count as one, and have none."""
    groups: dict[str, list[Needed]] = {}
    for needed_fault in explanation.needed:
        groups.setdefault(_label(needed_fault.cause), []).append(needed_fault)
    return [group[0].instead if len(group) == 1 else () for group in groups.values()]


def needed_faults(explanation: Explanation) -> list[tuple[str, list[str]]]:
    """Return a description of each needed fault, and of those that can take its place. Several alike have one description."""
    needed = name_faults(needed_fault.cause for needed_fault in explanation.needed)
    return list(zip(needed, map(name_faults, _replacements(explanation)), strict=True))


def unneeded_faults(explanation: Explanation) -> list[str]:
    """Return a description of the faults that are not needed, and cannot take the place of a needed one."""
    named = [cause for instead in _replacements(explanation) for cause in instead]
    return name_faults(cause for cause in explanation.others if cause not in named)


def seeds_of(explanation: Explanation) -> str:
    """Return the sentence about runs with the needed faults alone."""
    counted = f"{explanation.failing} of {SEEDS} seeds fail."
    if not explanation.needed:
        return f"Without any fault, {counted}"
    if len(explanation.needed) == 1 and explanation.is_complete:
        return f"With this fault alone, {counted} Without it, none does."
    fewer = (
        "Without any one of them, none does." if explanation.is_complete else "Fewer may be enough: more runs can tell."
    )
    return f"With these faults alone, {counted} {fewer}"


def certainty_of(explanation: Explanation) -> str:
    """Return the sentence about the time from which on the failure was certain."""
    if not explanation.over_time:
        return "It is not measured for the steps of a property."
    if explanation.certain_ns is None:
        return "It was not certain before it happened: other random numbers can still prevent it."
    if explanation.certain_ns == 0 and explanation.failing < SEEDS:
        return "The seed decides it before the run begins: by the times of first ticks, or by what hosts draw when they are built."
    since = "the start" if explanation.certain_ns == 0 else seconds(explanation.certain_ns)
    return f"All {REDRAWN_RUNS} runs with other random numbers from {since} on fail too."
