"""Simulate a run that was captured in production, and compare the result with its published figures.

The scenario and the captured run form a *pair*. A scenario file names its captured run in a
`# pairs with:` comment, and that run's figures are the *reference* (specification §11.1, §11.2).
`simharness swim calibrate` calls `calibrate` once per pair.
"""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.engine.engine import Engine
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.overrides import bugs_switched_on
from simharness.simulator.run import Drive, run_to_bundle
from simharness.simulator.scenario_files.loader import Loaded
from simharness.support.errors import InputError
from simharness.support.units import U64_MAX
from simharness.systems.swim.calibration.compare import PairComparison, against_figures
from simharness.systems.swim.calibration.corpus import Reference, Tolerances, tolerances_for
from simharness.systems.swim.calibration.metrics import DelayParts, Metrics, extract
from simharness.systems.swim.config import PROFILES
from simharness.systems.swim.production_format.from_bundle import Simulated

if TYPE_CHECKING:
    from pathlib import Path

_PAIRED: Final = re.compile(r"^# pairs with: (\S+)$", re.MULTILINE)

SEEDS_WITH_FAILING_DIALS: Final = 21
"""How many seeds to run if connection attempts (dials) can fail.

A handful of failed dials dominates such a run, so we judge the medians of several seeds.
"""


class PairResult(msgspec.Struct, frozen=True, kw_only=True):
    """A pair that was run."""

    name: str
    seed: int
    seeds: int = 1
    """How many consecutive seeds ran. `metrics.numbers` holds their medians; the rest is from `seed`."""
    bugs: tuple[str, ...]
    comparison: PairComparison
    metrics: Metrics

    @property
    def seeds_text(self) -> str:
        """The seeds, for reports."""
        return f"seed {self.seed}" + (f" and the next {self.seeds - 1}, medians" if self.seeds > 1 else "")


def paired_run(text: str) -> str | None:
    """Return the captured run that a scenario file names in its opening comment (`# pairs with: ...`), or None."""
    header = _PAIRED.search(text.partition("\n\n")[0])
    return None if header is None else header[1]


def calibrate(
    loaded: Loaded,
    reference: Reference,
    tolerances: Tolerances,
    out: "Path",
    kinds: KindRegistry,
    *,
    name: str,
    drive: Drive = Engine.finish,
) -> PairResult:
    """Run a scenario, write its bundle at `out`, and compare it with published figures.

    Raises:
        InputError: If a figure has no tolerance, or the scenario uses a different SWIM profile.
        EngineAbort: If the run cannot continue.
    """
    bugs = _checked_bugs(loaded, reference)
    run_tolerances = tolerances_for(reference, tolerances)
    causes = tolerances.known.get(reference.run_id)
    fitted = tolerances.fitted.get(reference.run_id)

    def measure(seed: int) -> Metrics:
        parts = DelayParts()
        scenario = msgspec.structs.replace(loaded.scenario, seed=seed & U64_MAX)
        finished_run = run_to_bundle(loaded._replace(scenario=scenario), out, kinds, drive=drive, observer=parts)
        return extract(Simulated(Bundle(finished_run.bundle)), parts.parts)

    seeds = SEEDS_WITH_FAILING_DIALS if loaded.scenario.dials_can_fail else 1
    # Each run overwrites the bundle at `out`, so the scenario's own seed runs last.
    runs = [measure(loaded.scenario.seed + offset) for offset in reversed(range(seeds))]
    metrics = msgspec.structs.replace(runs[-1], numbers=median_numbers(runs))
    return PairResult(
        name=name,
        seed=loaded.scenario.seed,
        seeds=seeds,
        bugs=bugs,
        comparison=against_figures(name, metrics, reference, run_tolerances, causes, fitted),
        metrics=metrics,
    )


def median_numbers(runs: Sequence[Metrics]) -> dict[str, float]:
    """Return the lower median of each number that more than half of the runs have."""
    values: dict[str, list[float]] = {}
    for run in runs:
        for metric, value in run.numbers.items():
            values.setdefault(metric, []).append(value)
    medians = {}
    for metric, samples in values.items():
        if 2 * len(samples) > len(runs):
            medians[metric] = sorted(samples)[(len(samples) - 1) // 2]
    return medians


def _checked_bugs(loaded: Loaded, reference: Reference) -> tuple[str, ...]:
    """Return the scenario's planted bugs, which must be exactly the bugs that the captured run had."""
    profile = PROFILES.get(reference.engine_variant)
    if profile is None:
        rule = f"{reference.engine_variant!r} is not a profile; choose from {', '.join(PROFILES)}"
        raise InputError(file=reference.run_id, field="engine_variant", rule=rule)
    bugs = bugs_switched_on(loaded.scenario)
    if bugs != tuple(sorted(profile.bugs)):
        rule = (
            f"{reference.run_id} ran the profile {reference.engine_variant}; this scenario switches on "
            f"{', '.join(bugs) or 'no bug'}, which is another"
        )
        raise InputError(file=loaded.scenario_path, field="kind_config.profile", rule=rule)
    return bugs
