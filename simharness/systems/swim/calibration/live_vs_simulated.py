"""Runs scenarios live and simulated with the same seeds, and compares the results (§11)."""

from collections.abc import Callable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Final

import msgspec

from simharness.live.run import check_scenario, run_live
from simharness.simulator.bundle.files import structured_io
from simharness.simulator.bundle.manifest import check_bundle_output
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.overrides import bugs_switched_on
from simharness.simulator.rng.streams import Root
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
    first = loaded.scenario.seed
    places = {
        seed: (out.joinpath(f"{file.stem}-{seed}-live"), out.joinpath(f"{file.stem}-{seed}-simulated"))
        for seed in range(first, first + repeats)
    }
    with structured_io(out):
        for directory in chain.from_iterable(places.values()):
            check_bundle_output(directory)
    return Plan(name=file.stem, file=file, scenario=loaded.scenario, places=places)


def run_both_ways(
    planned: Plan, kinds: KindRegistry, tolerance: LiveTolerance, *, say: Callable[[str], object] = lambda _: None
) -> BothWays:
    """Run every seed live and simulated, write the bundles, and compare.

    The protocol counts ticks. A live run with a tick that is late by a whole period therefore does not match the scenario: it is
    discarded and repeated. If three times as many runs are discarded as are wanted, the machine is too busy, and nothing is
    compared.

    Raises:
        InputError: If a bundle cannot be written.
        EngineAbort: If a run cannot continue.
    """
    kept: dict[int, Path] = {}
    late, left_out = list[int](), 0
    for seed, (directory, _) in planned.places.items():
        while seed not in kept and left_out < _MAX_LEFT_OUT * len(planned.places):
            done = run_live(load(planned.file, kinds, seed=seed), directory)
            word = "taken" if done.on_time else "left out"
            say(f"{planned.name}  seed {seed}  latest tick {done.late_ns // NS_PER_MS} ms late  {word}")
            if done.on_time:
                kept[seed] = directory
                late.append(done.late_ns)
            else:
                left_out += 1
    whole = kept if len(kept) == len(planned.places) else {}
    hop_ns = wake_ns(whole, planned.scenario)
    simulated = [
        _measured(run_to_bundle(_slowed(load(planned.file, kinds, seed=seed), hop_ns), directory, kinds).bundle)
        for seed, (_, directory) in planned.places.items()
    ]
    live = [_measured(directory) for directory in whole.values()]
    return BothWays(
        name=planned.name,
        seeds=tuple(planned.places),
        bugs=bugs_switched_on(planned.scenario),
        comparison=against_live(planned.name, simulated, live, planned.scenario, tolerance),
        simulated=tuple(simulated),
        live=tuple(live),
        hop_ns=hop_ns,
        late_ns=tuple(late),
        left_out=left_out,
        bundles=tuple(
            str(directory) for directory in chain.from_iterable(planned.places.values()) if directory.is_dir()
        ),
    )


def wake_ns(runs: "Mapping[int, Path]", scenario: Scenario) -> int:
    """Return the median time in which processes wake: the delay between a tick and the direct Ping that it sends, in live runs.

    An arriving message wakes its receiver in the same way, so a real hop takes longer than the link by this much. Tick times are
    known in advance.
    The measurement therefore uses no time that is compared later.

    Args:
        runs: The live bundle of each run, by seed.
        scenario: The scenario of these runs.
    """
    periods = {peer.id: scenario.tick_period_ns(peer) for peer in scenario.peers}
    late: list[float] = []
    for seed, directory in runs.items():
        root = Root(seed)
        first = {peer: root.host(peer, "tick_offset").u64() % period for peer, period in periods.items()}
        late += [
            (line.virtual_time_ns - first[line.host_id]) % periods[line.host_id]
            for line in Bundle(directory).events()
            if line.host_id in first
            and line.event.get("kind") == "SwimProbeSent"
            and line.event["probe_kind"] == "direct"
        ]
    return int(median(late)) if late else 0


def _slowed(loaded: Loaded, by_ns: int) -> Loaded:
    """Return the scenario with `by_ns` more latency on each leg of every link."""

    def slower(overrides: LinkOverrides) -> LinkOverrides:
        latency_ns = overrides.latency_ns
        return overrides if latency_ns is None else msgspec.structs.replace(overrides, latency_ns=latency_ns + by_ns)

    scenario, replace = loaded.scenario, msgspec.structs.replace
    return loaded._replace(
        scenario=replace(
            scenario,
            default_link=replace(scenario.default_link, latency_ns=scenario.default_link.latency_ns + by_ns),
            meshes=tuple(replace(mesh, overrides=slower(mesh.overrides)) for mesh in scenario.meshes),
            links=tuple(replace(link, overrides=slower(link.overrides)) for link in scenario.links),
        )
    )


def _measured(bundle: "Path") -> Metrics:
    return extract(Simulated(Bundle(bundle)))
