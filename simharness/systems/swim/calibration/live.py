"""Compares simulated runs with live runs of the same scenario. The tolerance follows from the spread between the live repeats."""

import tomllib
from collections import Counter
from collections.abc import Sequence
from math import ceil
from typing import Final, NamedTuple

import msgspec

from simharness.simulator.scenario.mutations import PeerKill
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

_COUNTS: Final = ("message.count.", "probe.timed_out.", "gossip.receipts.", "events.total.")
"""Prefixes of metrics that count events. A run without such events lacks the metric; its value is then 0."""

_ABSENT: Final = "one side has no such metric"
_LAST_WORDS: Final = (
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
    low, high = min(repeats), max(repeats)
    margin = spread * (high - low) + floor
    return Band(low - margin, high + margin)


def against_live(
    name: str, ours: Sequence[Metrics], theirs: Sequence[Metrics], scenario: Scenario, tolerance: LiveTolerance
) -> PairComparison:
    """Compare simulated runs with live runs by every metric that either side has.

    numbers: the median of the simulated runs must lie in the `band` of the live repeats.
    distributions: the same holds for each percentile of §11.3. The rank of a size may differ by the floor of messages.
    counts: `total_variation` between the sums is at most `1 + spread` times the largest distance of a live repeat from their sum.
    labels: the most frequent label of the simulated runs must occur in a live repeat.
    A metric is "no figure" if the simulated runs never have it, or if fewer than three live repeats have it. A missing count is 0
    instead.
    """
    judge = _Judge(scenario, tolerance)
    rows = []
    for kind, judged in (
        ("numbers", judge.numbers),
        ("distributions", judge.distributions),
        ("counts", judge.counts),
        ("labels", judge.labels),
    ):
        for metric in sorted({key: None for run in (*ours, *theirs) for key in getattr(run, kind)}):
            default = 0 if metric.startswith(_COUNTS) else None
            sides = [[getattr(run, kind).get(metric, default) for run in side] for side in (ours, theirs)]
            mine, live = ([value for value in side if value is not None] for side in sides)
            rows.append(judge.row(metric, judged(metric, mine, live)))
    return PairComparison(name=name, reference=LIVE, rows=tuple(rows))


class _Finding(NamedTuple):
    """The result for one metric. `passes` is None if it cannot be judged."""

    ours: str
    theirs: str
    allowed: str
    passes: bool | None
    note: str


class _Judge:
    """Judges metrics. The minimum tolerance of a metric depends on its unit."""

    def __init__(self, scenario: Scenario, tolerance: LiveTolerance) -> None:
        self._spread, self._floors = tolerance.spread, tolerance.floors
        ticks_ns = [scenario.tick_period_ns(peer) for peer in scenario.peers]
        self._tick_s = self._floors.seconds_in_ticks * max(ticks_ns) / NS_PER_S
        self._share = self._tick_s * NS_PER_S / scenario.duration_ns
        self._messages = self._floors.messages * len(scenario.peers)
        killed = [mutation.peer for mutation in scenario.mutations if isinstance(mutation, PeerKill)]
        last_words = {f"events.{what}.{peer}": _LAST_WORDS for peer in killed for what in ("times_s", "total")}
        self._report = tolerance.report | last_words

    def row(self, metric: str, finding: _Finding) -> MetricRow:
        """Return the row of a metric. Some metrics are only reported."""
        verdict = {None: MetricVerdict.NO_FIGURE, True: MetricVerdict.PASS, False: MetricVerdict.FAIL}[finding.passes]
        allowed, note = finding.allowed, finding.note
        reason = next((reason for prefix, reason in self._report.items() if metric.startswith(prefix)), None)
        if reason is not None:
            verdict, allowed, note = MetricVerdict.REPORT_ONLY, "", reason
        return MetricRow(
            metric=metric,
            family=family_of(metric),
            ours=finding.ours,
            theirs=finding.theirs,
            allowed=allowed,
            verdict=verdict,
            note=note,
        )

    def numbers(self, metric: str, ours: Sequence[float], live: Sequence[float]) -> _Finding:
        """Compare the median with the band of the live repeats."""
        judged = []
        if ours and len(live) >= MIN_REPEATS:
            judged = [(median(ours), band(live, self._spread, self._floor(metric)))]
        return _in_bands(_range(ours), _range(live), judged)

    def distributions(self, metric: str, ours: Sequence[Distribution], live: Sequence[Distribution]) -> _Finding:
        """Compare each percentile with its band, from its lowest possible rank to its highest."""
        judged = []
        for percent in PERCENTILES if ours and len(live) >= MIN_REPEATS else ():
            low, high = (
                band([self._at(item, metric, percent, sign) for item in live], self._spread, self._floor(metric))
                for sign in (-1, 1)
            )
            judged.append((_middle(ours, percent), Band(low.low, high.high)))
        return _in_bands(_percentiles(ours), _percentiles(live), judged)

    def counts(self, _metric: str, ours: Sequence[dict[str, int]], live: Sequence[dict[str, int]]) -> _Finding:
        """Compare the shares of all runs of both sides."""
        a, b = (dict(sum(map(Counter, side), Counter[str]())) for side in (ours, live))
        if not a or not b:
            return _Finding(value_text(a), value_text(b), "", None, _ABSENT)
        allowed = (1 + self._spread) * max(total_variation(item, b) for item in live)
        distance = total_variation(a, b)
        limit, note = f"total variation at most {allowed:.3g}", f"total variation {distance:.3g}"
        return _Finding(value_text(a), value_text(b), limit, distance <= allowed, note)

    def labels(self, _metric: str, ours: Sequence[str], live: Sequence[str]) -> _Finding:
        """Look for the most frequent label among those of the live repeats."""
        texts = ", ".join(ours), ", ".join(live)
        if not ours or not live:
            return _Finding(*texts, "", None, _ABSENT)
        common = max(sorted(ours), key=ours.count)
        return _Finding(*texts, "a label of a live repeat", common in live, f"the most frequent label is {common}")

    def _floor(self, metric: str) -> float:
        if metric.startswith(("events.times_s.", "swim.detection")) or metric.endswith("_s"):
            return self._tick_s
        if metric.endswith("_ms"):
            return self._floors.milliseconds * _HOPS.get(metric, 1)
        if metric.startswith(("message.size", "relay.queue_depth.")):
            return self._floors.bytes
        if metric.startswith(("message.", "cache.hit", "events.total.")):
            return self._messages
        return self._share if metric.startswith(("swim.alive_fraction.", "swim.dead_share.")) else 0.0

    def _at(self, item: Distribution, metric: str, percent: int, sign: int) -> float:
        """Return a percentile at its lowest or highest possible rank. A size is uncertain by one message of each peer."""
        ranks = ceil(100 * self._messages / item.count) if metric.startswith("message.size.") else 0
        return item.at(min(max(0, percent + sign * ranks), 100))


def _in_bands(ours: str, theirs: str, judged: Sequence[tuple[float, Band]]) -> _Finding:
    """Return a finding that passes if every value lies in its band."""
    if not judged:
        return _Finding(ours, theirs, "", None, "one side never has it, or too few live repeats to show a spread")
    allowed = " / ".join(f"{value_text(float(low))} to {value_text(float(high))}" for _, (low, high) in judged)
    inside = all(value in allowed_band for value, allowed_band in judged)
    return _Finding(ours, theirs, allowed, inside, "the range of the live repeats, widened by itself and a floor")


def _middle(side: Sequence[Distribution], percent: int) -> float:
    return median([item.at(percent) for item in side])


def _percentiles(side: Sequence[Distribution]) -> str:
    return " / ".join(value_text(float(_middle(side, percent))) for percent in PERCENTILES) if side else "-"


def _range(values: Sequence[float]) -> str:
    if not values:
        return "-"
    low, middle, high = (value_text(float(value)) for value in (min(values), median(values), max(values)))
    return low if low == high else f"{middle} ({low} to {high})"
