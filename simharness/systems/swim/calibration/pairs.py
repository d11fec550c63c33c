"""Runs a scenario and compares it with the published figures of the captured run that it reproduces (§11.1, §11.2)."""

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
"""A few failed dials decide such a run, so one seed says little. The medians of so many successive seeds are judged."""


class PairResult(msgspec.Struct, frozen=True, kw_only=True):
    """A pair that was run."""

    name: str
    seed: int
    seeds: int = 1
    """Each number of `metrics` is the median of so many seeds, from `seed` on. All else is from the first one."""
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
        InputError: If a figure has no tolerance, or the scenario's bugs are not those of the reference's profile (ruling K1).
        EngineAbort: If the run cannot continue.
    """
    bugs = _checked_bugs(loaded, reference)
    rows, causes = tolerances_for(reference, tolerances), tolerances.known.get(reference.run_id)
    fitted = tolerances.fitted.get(reference.run_id)

    def measure(seed: int) -> Metrics:
        parts, scenario = DelayParts(), msgspec.structs.replace(loaded.scenario, seed=seed & U64_MAX)
        done = run_to_bundle(loaded._replace(scenario=scenario), out, kinds, drive=drive, observer=parts)
        return extract(Simulated(Bundle(done.bundle)), parts.parts)

    seeds = SEEDS_WITH_FAILING_DIALS if loaded.scenario.dials_can_fail else 1
    runs = [measure(loaded.scenario.seed + step) for step in reversed(range(seeds))]  # the last bundle stays
    metrics = msgspec.structs.replace(runs[-1], numbers=median_numbers(runs))
    return PairResult(
        name=name,
        seed=loaded.scenario.seed,
        seeds=seeds,
        bugs=bugs,
        comparison=against_figures(name, metrics, reference, rows, causes, fitted),
        metrics=metrics,
    )


def median_numbers(runs: Sequence[Metrics]) -> dict[str, float]:
    """Return the median of each number that most runs have."""
    values: dict[str, list[float]] = {}
    for run in runs:
        for metric, value in run.numbers.items():
            values.setdefault(metric, []).append(value)
    return {metric: sorted(some)[(len(some) - 1) // 2] for metric, some in values.items() if 2 * len(some) > len(runs)}


def _checked_bugs(loaded: Loaded, reference: Reference) -> tuple[str, ...]:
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
