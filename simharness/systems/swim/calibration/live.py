"""Compare the metrics of simulated runs with live runs of the same scenario.

A live run uses real processes and real time, so its results vary. It is therefore repeated, and the
spread between the *repeats* sets the tolerance. The *band* of passing values is the range of the
repeats, widened by a multiple of its width and by a *floor*, which depends on the metric's unit.

`live_vs_simulated` makes the runs and calls `against_live`. "Ours" is the simulated side, and
"theirs" is the live side.
"""

import tomllib
from collections import Counter
from collections.abc import Sequence
from math import ceil
from typing import Any, Final, NamedTuple

import msgspec

from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import InputError
from simharness.support.units import NS_PER_S
from simharness.systems.swim.calibration.compare import MetricRow, MetricVerdict, PairComparison, value_text
from simharness.systems.swim.calibration.distances import PERCENTILES, Distribution, median, total_variation
from simharness.systems.swim.calibration.metrics import Metrics, family_of

FILE: Final = "live_tolerances.toml"
"""The checked-in tolerances of live pairs, beside this module."""

LIVE: Final = "live"
MIN_REPEATS: Final = 3
"""Fewer live repeats cannot show a spread."""

_HOPS: Final = {"probe.rtt_ms": 2}
"""Number of hops that a time in milliseconds includes. Metrics that are not listed include one."""

_COUNT_PREFIXES: Final = ("message.count.", "probe.timed_out.", "gossip.receipts.", "events.total.")
"""Prefixes of metrics that count events. A run without such events lacks the metric; its value is then 0."""

_ABSENT: Final = "one side has no such metric"
_KILLED_PEER_NOTE: Final = (
    "Of the instant in which it is killed, a simulated peer has events of its links; a process that is killed has none."
)


class Floors(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Minimum tolerances. They apply even if all live repeats agree."""

    seconds_in_ticks: float
    milliseconds: float
    bytes: float
    messages: float


class LiveTolerance(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The tolerance file of live pairs."""

    spread: float
    floors: Floors
    report: dict[str, str]
    """Prefix of a metric that is shown but not judged -> the reason."""


class Band(NamedTuple):
    """The range of values that passes."""

    low: float
    high: float

    def __contains__(self, value: object) -> bool:
        return isinstance(value, int | float) and self.low <= value <= self.high


def read_live_tolerance(text: str, file: str) -> LiveTolerance:
    """Read a tolerance file of live pairs.

    Raises:
        InputError: If it is malformed.
    """
    try:
        return msgspec.convert(tomllib.loads(text), LiveTolerance)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise InputError(file=file, field="(root)", rule=str(error)) from None


def band(repeats: Sequence[float], spread: float, floor: float) -> Band:
    """Return the range of the repeats, extended on both sides by `spread` times its width and by `floor`."""
    low = min(repeats)
    high = max(repeats)
    margin = spread * (high - low) + floor
    return Band(low - margin, high + margin)


def against_live(
    name: str, ours: Sequence[Metrics], theirs: Sequence[Metrics], scenario: Scenario, tolerance: LiveTolerance
) -> PairComparison:
    """Compare simulated runs with live runs by every metric that either side has.

    Each field of `Metrics` is judged by the `_Judge` method of the same name. A metric gets the
    verdict "no figure" if either side has too little data for it.
    """
    judge = _Judge(scenario, tolerance)
    rows = []
    for kind, judge_metric in (
        ("numbers", judge.numbers),
        ("distributions", judge.distributions),
        ("counts", judge.counts),
        ("labels", judge.labels),
    ):
        for metric in sorted({key: None for run in (*ours, *theirs) for key in getattr(run, kind)}):
            finding = judge_metric(metric, _collect_values(ours, kind, metric), _collect_values(theirs, kind, metric))
            rows.append(judge.row(metric, finding))
    return PairComparison(name=name, reference=LIVE, rows=tuple(rows))


def _collect_values(runs: Sequence[Metrics], field: str, metric: str) -> list[Any]:
    """Return a metric's value in each run that has it. `field` names a field of `Metrics`."""
    values = []
    for run in runs:
        metrics = getattr(run, field)
        if metric in metrics:
            values.append(metrics[metric])
        elif metric.startswith(_COUNT_PREFIXES):
            values.append(0)
    return values


class _Finding(NamedTuple):
    """The result for one metric. The fields have the same meaning as in `MetricRow`."""

    ours: str
    theirs: str
    allowed: str
    verdict: MetricVerdict
    note: str


class _Judge:
    """Judges metrics. The minimum tolerance of a metric depends on its unit."""

    def __init__(self, scenario: Scenario, tolerance: LiveTolerance) -> None:
        self._spread = tolerance.spread
        self._floors = tolerance.floors
        ticks_ns = [scenario.tick_period_ns(peer) for peer in scenario.peers]
        self._seconds_floor = self._floors.seconds_in_ticks * max(ticks_ns) / NS_PER_S
        self._share_floor = self._seconds_floor * NS_PER_S / scenario.duration_ns
        self._messages_floor = self._floors.messages * len(scenario.peers)
        self._report_only_reasons = dict(tolerance.report)
        for mutation in scenario.mutations:
            if isinstance(mutation, PeerKill):
                self._report_only_reasons[f"events.times_s.{mutation.peer}"] = _KILLED_PEER_NOTE
                self._report_only_reasons[f"events.total.{mutation.peer}"] = _KILLED_PEER_NOTE

    def row(self, metric: str, finding: _Finding) -> MetricRow:
        """Turn a finding into a report row, dropping the verdict if the metric is report-only."""
        for prefix, reason in self._report_only_reasons.items():
            if metric.startswith(prefix):
                finding = finding._replace(verdict=MetricVerdict.REPORT_ONLY, allowed="", note=reason)
                break
        return MetricRow(
            metric=metric,
            family=family_of(metric),
            ours=finding.ours,
            theirs=finding.theirs,
            allowed=finding.allowed,
            verdict=finding.verdict,
            note=finding.note,
        )

    def numbers(self, metric: str, ours: Sequence[float], live: Sequence[float]) -> _Finding:
        """Pass if the median of the simulated runs lies in the band of the live repeats."""
        judged = []
        if ours and len(live) >= MIN_REPEATS:
            judged = [(median(ours), band(live, self._spread, self._floor(metric)))]
        return _judge_bands(_describe_range(ours), _describe_range(live), judged)

    def distributions(self, metric: str, ours: Sequence[Distribution], live: Sequence[Distribution]) -> _Finding:
        """Pass if, for each of `PERCENTILES`, the median of the simulated runs lies in the band."""
        judged = []
        if ours and len(live) >= MIN_REPEATS:
            judged = [
                (_median_percentile(ours, percent), self._percentile_band(metric, live, percent))
                for percent in PERCENTILES
            ]
        return _judge_bands(_describe_percentiles(ours), _describe_percentiles(live), judged)

    def counts(self, _metric: str, ours: Sequence[dict[str, int]], live: Sequence[dict[str, int]]) -> _Finding:
        """Pass if the simulated shares are about as close to the live total as the live repeats are."""
        our_total = _sum_counts(ours)
        live_total = _sum_counts(live)
        if not our_total or not live_total:
            return _Finding(value_text(our_total), value_text(live_total), "", MetricVerdict.NO_FIGURE, _ABSENT)
        max_distance = (1 + self._spread) * max(total_variation(repeat, live_total) for repeat in live)
        distance = total_variation(our_total, live_total)
        return _Finding(
            ours=value_text(our_total),
            theirs=value_text(live_total),
            allowed=f"total variation at most {max_distance:.3g}",
            verdict=MetricVerdict.PASS if distance <= max_distance else MetricVerdict.FAIL,
            note=f"total variation {distance:.3g}",
        )

    def labels(self, _metric: str, ours: Sequence[str], live: Sequence[str]) -> _Finding:
        """Pass if the most frequent simulated label also occurs in a live repeat."""
        if not ours or not live:
            return _Finding(", ".join(ours), ", ".join(live), "", MetricVerdict.NO_FIGURE, _ABSENT)
        most_frequent = max(sorted(ours), key=ours.count)
        return _Finding(
            ours=", ".join(ours),
            theirs=", ".join(live),
            allowed="a label of a live repeat",
            verdict=MetricVerdict.PASS if most_frequent in live else MetricVerdict.FAIL,
            note=f"the most frequent label is {most_frequent}",
        )

    def _floor(self, metric: str) -> float:
        """Return a metric's minimum tolerance. Its unit is inferred from its name."""
        if metric.startswith(("events.times_s.", "swim.detection")) or metric.endswith("_s"):
            return self._seconds_floor
        if metric.endswith("_ms"):
            return self._floors.milliseconds * _HOPS.get(metric, 1)
        if metric.startswith(("message.size", "relay.queue_depth.")):
            return self._floors.bytes
        if metric.startswith(("message.", "cache.hit", "events.total.")):
            return self._messages_floor
        return self._share_floor if metric.startswith(("swim.alive_fraction.", "swim.dead_share.")) else 0.0

    def _percentile_band(self, metric: str, live: Sequence[Distribution], percent: int) -> Band:
        lowest = []
        highest = []
        for repeat in live:
            rank_slack = 0
            if metric.startswith("message.size."):
                # The number of messages may differ by its floor, which shifts the ranks of the sizes.
                rank_slack = ceil(100 * self._messages_floor / repeat.count)
            lowest.append(repeat.at(max(0, percent - rank_slack)))
            highest.append(repeat.at(min(100, percent + rank_slack)))
        floor = self._floor(metric)
        return Band(band(lowest, self._spread, floor).low, band(highest, self._spread, floor).high)


def _sum_counts(runs: Sequence[dict[str, int]]) -> dict[str, int]:
    total = Counter[str]()
    for counts in runs:
        total += Counter(counts)
    return dict(total)


def _judge_bands(ours: str, theirs: str, judged: Sequence[tuple[float, Band]]) -> _Finding:
    """Return a finding that passes if every value lies in its band."""
    if not judged:
        note = "one side never has it, or too few live repeats to show a spread"
        return _Finding(ours, theirs, "", MetricVerdict.NO_FIGURE, note)
    allowed = " / ".join(f"{value_text(float(low))} to {value_text(float(high))}" for _, (low, high) in judged)
    inside = all(value in allowed_band for value, allowed_band in judged)
    verdict = MetricVerdict.PASS if inside else MetricVerdict.FAIL
    return _Finding(ours, theirs, allowed, verdict, "the range of the live repeats, widened by itself and a floor")


def _median_percentile(side: Sequence[Distribution], percent: int) -> float:
    return median([item.at(percent) for item in side])


def _describe_percentiles(side: Sequence[Distribution]) -> str:
    return " / ".join(value_text(float(_median_percentile(side, percent))) for percent in PERCENTILES) if side else "-"


def _describe_range(values: Sequence[float]) -> str:
    if not values:
        return "-"
    low, middle, high = (value_text(float(value)) for value in (min(values), median(values), max(values)))
    return low if low == high else f"{middle} ({low} to {high})"
