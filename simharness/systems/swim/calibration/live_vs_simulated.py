"""Run a scenario both live and simulated, with the same seeds, and compare the results.

`simharness swim calibrate --live` calls `plan` to validate each scenario, and then `run_both_ways`.
The live runs, which use real processes and real time, go first. They show how long this machine
takes to wake a process, and the simulated links get that much extra latency. Each run writes a
*bundle*, a directory of its events and snapshots, from which the metrics are computed.
"""

from collections.abc import Callable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Final

import msgspec

from simharness.live.run import check_scenario, run_live
from simharness.live.tick_delays import first_tick_ns
from simharness.simulator.bundle.files import structured_io
from simharness.simulator.bundle.manifest import check_bundle_output
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.overrides import bugs_switched_on
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario.links import LinkOverrides
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import Loaded, load
from simharness.support.errors import UsageError
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.calibration.compare import MetricVerdict, PairComparison
from simharness.systems.swim.calibration.distances import median
from simharness.systems.swim.calibration.live import MIN_REPEATS, LiveTolerance, against_live
from simharness.systems.swim.calibration.metrics import Metrics, extract
from simharness.systems.swim.production_format.from_bundle import Simulated

if TYPE_CHECKING:
    from pathlib import Path

_MAX_LEFT_OUT: Final = 3
"""Maximum number of discarded live runs, for each live run that is wanted."""


class BothWays(msgspec.Struct, frozen=True, kw_only=True):
    """A scenario that was run live and simulated."""

    name: str
    seeds: tuple[int, ...]
    """Each seed was run live and simulated."""
    bugs: tuple[str, ...]
    comparison: PairComparison
    simulated: tuple[Metrics, ...]
    live: tuple[Metrics, ...]
    late_ns: tuple[int, ...]
    """How late the latest tick of each live run was."""
    hop_ns: int
    """Median time in which this machine wakes a process. The simulated links get this much extra latency."""
    left_out: int
    """Live runs that were discarded because a tick was late by a whole period."""
    bundles: tuple[str, ...]

    @property
    def verdict(self) -> MetricVerdict:
        """The verdict of the comparison. Inconclusive if the machine was too busy to finish the requested live runs."""
        return self.comparison.verdict if self.live else MetricVerdict.INCONCLUSIVE


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """A scenario to run live and simulated."""

    name: str
    file: "Path"
    scenario: Scenario
    places: "dict[int, tuple[Path, Path]]"
    """The live and the simulated bundle of each seed."""


def plan(file: "Path", out: "Path", kinds: KindRegistry, *, repeats: int, seed: int | None = None) -> Plan:
    """Check a scenario. Its first seed is `seed`, or the one in the file; the other repeats use the seeds after it.

    Raises:
        UsageError: If it cannot be read, there are too few repeats to show a spread, or something other than a bundle is in the
            place of one.
        ScenarioError: If it is malformed, or cannot be run live.
    """
    if repeats < MIN_REPEATS:
        rule = f"{repeats} repeats show no spread; at least {MIN_REPEATS}"
        raise UsageError("--repeats", rule)
    loaded = load(file, kinds, seed=seed)
    check_scenario(loaded.scenario, kinds, loaded.scenario_path)
    first_seed = loaded.scenario.seed
    places = {
        seed: (out.joinpath(f"{file.stem}-{seed}-live"), out.joinpath(f"{file.stem}-{seed}-simulated"))
        for seed in range(first_seed, first_seed + repeats)
    }
    with structured_io(out):
        for directory in chain.from_iterable(places.values()):
            check_bundle_output(directory)
    return Plan(name=file.stem, file=file, scenario=loaded.scenario, places=places)


def run_both_ways(
    planned: Plan, kinds: KindRegistry, tolerance: LiveTolerance, *, say: Callable[[str], object] = lambda _: None
) -> BothWays:
    """Run every seed live and simulated, write the bundles, and compare.

    The protocol counts ticks, so a live run in which a tick is a whole period late no longer matches
    the scenario. Such a run is discarded and repeated. If that happens too often (`_MAX_LEFT_OUT`),
    the machine is too busy and the result is inconclusive. `say` receives progress messages.

    Raises:
        InputError: If a bundle cannot be written.
        EngineAbort: If a run cannot continue.
    """
    live_bundles: dict[int, Path] = {}
    lateness_ns: list[int] = []
    left_out = 0
    for seed, (directory, _) in planned.places.items():
        while seed not in live_bundles and left_out < _MAX_LEFT_OUT * len(planned.places):
            live_run = run_live(load(planned.file, kinds, seed=seed), directory)
            decision = "taken" if live_run.on_time else "left out"
            say(f"{planned.name}  seed {seed}  latest tick {live_run.late_ns // NS_PER_MS} ms late  {decision}")
            if live_run.on_time:
                live_bundles[seed] = directory
                lateness_ns.append(live_run.late_ns)
            else:
                left_out += 1
    if len(live_bundles) < len(planned.places):
        live_bundles.clear()  # Without live runs, the verdict is inconclusive.

    hop_ns = wake_ns(live_bundles, planned.scenario)
    simulated = []
    for seed, (_, directory) in planned.places.items():
        loaded = _add_latency(load(planned.file, kinds, seed=seed), hop_ns)
        simulated.append(_measure_bundle(run_to_bundle(loaded, directory, kinds).bundle))
    live = [_measure_bundle(directory) for directory in live_bundles.values()]
    return BothWays(
        name=planned.name,
        seeds=tuple(planned.places),
        bugs=bugs_switched_on(planned.scenario),
        comparison=against_live(planned.name, simulated, live, planned.scenario, tolerance),
        simulated=tuple(simulated),
        live=tuple(live),
        hop_ns=hop_ns,
        late_ns=tuple(lateness_ns),
        left_out=left_out,
        bundles=tuple(
            str(directory) for directory in chain.from_iterable(planned.places.values()) if directory.is_dir()
        ),
    )


def wake_ns(runs: "Mapping[int, Path]", scenario: Scenario) -> int:
    """Return the median time that this machine took to wake a process during live runs.

    This is the delay between a scheduled tick and the direct Ping that the tick sends. An arriving
    message wakes its receiver in the same way, so a real hop is this much slower than its link.
    Tick times are known in advance, so the estimate uses none of the times that are compared later.

    Args:
        runs: The live bundle of each run, by seed.
        scenario: The scenario of these runs.
    """
    periods = {peer.id: scenario.tick_period_ns(peer) for peer in scenario.peers}
    lateness_ns: list[float] = []
    for seed, directory in runs.items():
        seeded = msgspec.structs.replace(scenario, seed=seed)
        first_ns = {peer.id: first_tick_ns(seeded, peer, 0) for peer in scenario.peers}
        for line in Bundle(directory).events():
            host = line.host_id
            if host is None or host not in periods:
                continue
            if line.event.get("kind") == "SwimProbeSent" and line.event["probe_kind"] == "direct":
                lateness_ns.append((line.virtual_time_ns - first_ns[host]) % periods[host])
    return int(median(lateness_ns)) if lateness_ns else 0


def _add_latency(loaded: Loaded, extra_ns: int) -> Loaded:
    """Return the scenario with `extra_ns` more latency on each leg of every link."""

    def slower(overrides: LinkOverrides) -> LinkOverrides:
        latency_ns = overrides.latency_ns
        return overrides if latency_ns is None else msgspec.structs.replace(overrides, latency_ns=latency_ns + extra_ns)

    scenario = loaded.scenario
    replace = msgspec.structs.replace
    return loaded._replace(
        scenario=replace(
            scenario,
            default_link=replace(scenario.default_link, latency_ns=scenario.default_link.latency_ns + extra_ns),
            meshes=tuple(replace(mesh, overrides=slower(mesh.overrides)) for mesh in scenario.meshes),
            links=tuple(replace(link, overrides=slower(link.overrides)) for link in scenario.links),
        )
    )


def _measure_bundle(bundle: "Path") -> Metrics:
    return extract(Simulated(Bundle(bundle)))
