"""The part of a page that explains a failure: which faults it needs, and from when on it was certain."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from simharness.model.mutations import Triggered, mutation_of
from simharness.shrink.causes import REDRAWN_RUNS, SEEDS, Cause, Explanation, Needed
from simharness.view.run_story import fault_label, text
from simharness.view.time_axis import TimeAxis, seconds, svg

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
_LEFT: Final = 60
_RIGHT: Final = 30
_HEIGHT: Final = 120


def name_faults(causes: Iterable[Cause]) -> list[str]:
    """Return a description of each fault, with its time. Those that differ only in their time have one description."""
    alike: dict[str, list[Cause]] = {}
    for cause in causes:
        alike.setdefault(_what(cause), []).append(cause)
    return [what + _span([*map(_when, sorted(same, key=_in_time))]) for what, same in alike.items()]


def _in_time(cause: Cause) -> tuple[int, int]:
    if isinstance(cause, Triggered):
        return cause.after.nth, cause.after.delay_ns
    return 0, 0 if isinstance(cause, str) else cause.at_ns


def _span(times: Sequence[str]) -> str:
    """Join the results of `_when` for faults that are alike."""
    if len(times) == 1:
        return times[0]
    last = "" if times[-1] == times[0] else f" to {times[-1].removeprefix(', ').removeprefix('at ')}"
    return f", {len(times)} times{times[0]}{last}"


def _what(cause: Cause) -> str:
    if isinstance(cause, str):
        return _IMPAIRMENTS[cause]
    mutation = mutation_of(cause)
    peer = getattr(mutation, "peer", None)
    return f"{peer + ': ' if peer else ''}{fault_label(msgspec.to_builtins(mutation))}"


def _when(cause: Cause) -> str:
    if isinstance(cause, str):
        return ""
    if isinstance(cause, Triggered):
        counted = f" of {', '.join(cause.after.peers)}" if cause.after.peers else ""
        return f", {seconds(cause.after.delay_ns)} after {cause.after.event} {cause.after.nth}{counted}"
    return f", at {seconds(cause.at_ns)}"


def _replacements(found: Explanation) -> list[Sequence[Cause]]:
    """Return the faults that can take the place of each needed one. Several alike count as one, and have none."""
    alike: dict[str, list[Needed]] = {}
    for one in found.needed:
        alike.setdefault(_what(one.cause), []).append(one)
    return [same[0].instead if len(same) == 1 else () for same in alike.values()]


def needed_faults(found: Explanation) -> list[tuple[str, list[str]]]:
    """Return a description of each needed fault, and of those that can take its place. Several alike have one description."""
    needed = name_faults(one.cause for one in found.needed)
    return list(zip(needed, map(name_faults, _replacements(found)), strict=True))


def unneeded_faults(found: Explanation) -> list[str]:
    """Return a description of the faults that are not needed, and cannot take the place of a needed one."""
    named = [cause for instead in _replacements(found) for cause in instead]
    return name_faults(cause for cause in found.others if cause not in named)


def seeds_of(found: Explanation) -> str:
    """Return the sentence about runs with the needed faults alone."""
    counted = f"{found.failing} of {SEEDS} seeds fail."
    if not found.needed:
        return f"Without any fault, {counted}"
    if len(found.needed) == 1 and found.is_complete:
        return f"With this fault alone, {counted} Without it, none does."
    fewer = "With one of them less, none does." if found.is_complete else "Fewer may be enough: more runs can tell."
    return f"With these faults alone, {counted} {fewer}"


def certainty_of(found: Explanation) -> str:
    """Return the sentence about the time from which on the failure was certain."""
    if found.certain_ns is None:
        return "It was not certain before it happened: other random numbers can still prevent it."
    if found.certain_ns == 0 and found.failing < SEEDS:
        return "The seed decides it before the run begins: by the times of first ticks, or by what hosts draw when they are built."
    since = "the start" if found.certain_ns == 0 else seconds(found.certain_ns)
    return f"All {REDRAWN_RUNS} runs with other random numbers from {since} on fail too."


def causes_section(found: Explanation, *, width: int) -> str:
    """Return a table of the faults, and the share of failing runs over the time at which random numbers change."""
    rows = "".join(
        f"<tr><td>{text(needed)}</td><td>{text('; '.join(instead))}</td></tr>\n"
        for needed, instead in needed_faults(found)
    )
    table = f'<table class="short"><tr><th>needed</th><th>or in its place</th></tr>\n{rows}</table>' if rows else ""
    unneeded = "; ".join(unneeded_faults(found))
    others = f"<p>Not needed: {text(unneeded)}.</p>" if unneeded else ""
    return (
        f'<div class="wide">{table}</div>{others}<p>{seeds_of(found)}</p>'
        f"<h3>Runs that still fail if all random numbers change at a time</h3><p>{certainty_of(found)}</p>"
        f'<div class="wide">{_curve(found, width)}</div>'
    )


def _curve(found: Explanation, width: int) -> str:
    axis = TimeAxis(0, max(found.failure.at_ns, 1), _LEFT, width - _RIGHT)

    def y(failing: int) -> int:
        return 10 + (_HEIGHT - 10) * (REDRAWN_RUNS - failing) // REDRAWN_RUNS

    points = [(axis.x(at_ns), y(failing), at_ns, failing) for at_ns, failing in found.over_time]
    parts = list(axis.ticks(10, _HEIGHT))
    parts += [f'<text x="6" y="{y(failing) + 4}">{failing} of {REDRAWN_RUNS}</text>' for failing in (0, REDRAWN_RUNS)]
    parts.append(f'<path class="sent" d="M{"L".join(f"{x} {height}" for x, height, _, _ in points)}"/>')
    parts += [
        f'<g><title>{seconds(at_ns)}: {failing} of {REDRAWN_RUNS}</title><circle cx="{x}" cy="{height}" r="4" fill="#0072b2"/></g>'
        for x, height, at_ns, failing in points
    ]
    return svg(parts, width=width, height=_HEIGHT + 26, about=f"Share of failing runs over time. {certainty_of(found)}")
