"""The benchmarks of a report: assumed and simulated step times, and an explanation where they differ (training design, section 19).

`assumed` is a closed form. `simulated` is a run on the virtual clock, which adds control messages and queues.
"""

from collections.abc import Callable, Sequence
from fractions import Fraction
from itertools import product
from typing import Final, Literal

import msgspec

from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import simulate
from simharness.simulator.scenario.links import LinkOverrides, LinkPolicy, RelayDecl
from simharness.simulator.scenario.scenario import LinkDecl, Scenario
from simharness.support.errors import InputError
from simharness.support.units import NS_PER_S
from simharness.systems.training.report.report_schema import TAGS, Bench, Cell, Crossover, Disagreement
from simharness.systems.training.strategies import HUB, training_job

SILENT: Final = 0.01
"""Up to this relative difference nothing needs to be said."""

_SIZES: Final = {False: (1_000, 100_000, 1_000_000), True: (1_000, 100_000)}
_WORKERS: Final = {False: (1, 2, 4, 8, 16), True: (1, 2, 4)}
_CROSSED: Final = {False: (2, 4, 8, 16), True: (2, 4)}
_MS: Final = 1_000_000
_SPEEDUP_OF: Final = 100_000

Layout = Literal["ring", "server", "server_nic"]
LAYOUTS: Final[tuple[Layout, ...]] = ("ring", "server", "server_nic")
LAYOUT_NAMES: Final[dict[Layout, str]] = {
    "ring": "ring",
    "server": "server, private links",
    "server_nic": "server behind one NIC",
}
BATCH: Final = 4
_STEPS: Final = 4
"""The first opens the run; the time of the other three is taken."""
_FREE_BPS: Final = 10**15
_LONG_NS: Final = 3_600 * NS_PER_S
_SLACK_NS: Final = 100_000_000


class LinkAssumptions(msgspec.Struct, frozen=True, kw_only=True):
    """The assumptions about links and computing time."""

    alpha_ns: int = 100_000
    """One-way latency."""
    bandwidth_bps: int = 1_250_000_000
    """Bytes a second, of a link and of the hub's NIC."""
    compute_ns: int = 4_000_000
    """Of one step of one worker."""

    def wire_ns(self, parameters: int) -> Fraction:
        """Return how long a vector occupies a link."""
        return Fraction(8 * parameters * NS_PER_S, self.bandwidth_bps)

    def described(self) -> str:
        """Say it in words."""
        return (
            f"one-way latency {self.alpha_ns / 1e6:g} ms, links and NIC {self.bandwidth_bps / 1e9:g} GB/s, "
            f"{self.compute_ns / 1e6:g} ms of compute a step and worker, float64, no loss, no fault"
        )


def assumed_ns(layout: Layout, workers: int, parameters: int, link: LinkAssumptions) -> Fraction:
    """Return the textbook's step time."""
    n, a, m = workers, link.alpha_ns, link.wire_ns(parameters)
    if layout == "ring":
        return link.compute_ns + 2 * (n - 1) * (a + m / n)
    if layout == "server":
        return link.compute_ns + 2 * (a + m)
    return link.compute_ns + 2 * a + 2 * m + 2 * n * m


def explained_ns(layout: Layout, workers: int, parameters: int, link: LinkAssumptions) -> Fraction:
    """Return the step time with what the textbook leaves out; see EXPLANATIONS."""
    if layout == "ring":
        return assumed_ns(layout, workers, parameters, link) + 2 * link.alpha_ns
    if layout == "server":
        return assumed_ns(layout, workers, parameters, link)
    m = link.wire_ns(parameters)
    return link.compute_ns + 2 * link.alpha_ns + 2 * m + (workers + 1) * m


EXPLANATIONS: Final[dict[Layout, str]] = {
    "ring": "The textbook has no commit. Here nobody applies before the hub has heard READY from all and said COMMIT: one more "
    "round trip, two latencies, at every size.",
    "server": "",
    "server_nic": "The textbook lets all pulls and all pushes queue at the NIC, 2 N vectors. Pulls leave one after the other, so "
    "the workers finish one after the other, and pushes overlap with pulls: N + 1 vectors remain.",
}
"""Why the two differ, for a layout whose difference `explained_ns` accounts for."""


def crossover_textbook(workers: int, link: LinkAssumptions) -> Fraction:
    """Return from how many parameters on the ring wins over a server behind a NIC, by the textbook's two forms."""
    n = workers
    return Fraction(2 * (n - 2) * link.alpha_ns * link.bandwidth_bps, 8 * NS_PER_S) / (
        2 + 2 * n - Fraction(2 * n - 2, n)
    )


def crossover_explained(workers: int, link: LinkAssumptions) -> Fraction:
    """Return the same by the forms with commit and overlap: M* = 2 (N - 1) alpha B / (N + 3 - 2 (N - 1) / N)."""
    n = workers
    return Fraction(2 * (n - 1) * link.alpha_ns * link.bandwidth_bps, 8 * NS_PER_S) / (n + 3 - Fraction(2 * n - 2, n))


def simulated_ns(layout: Layout, workers: int, parameters: int, link: LinkAssumptions, kinds: KindRegistry) -> Fraction:
    """Return the step time of a run of the engine, from commit to commit."""
    run = simulate(scenario_of(layout, workers, parameters, link), kinds)
    commits = [
        record.virtual_time_ns
        for record in run.records
        if isinstance(record, EventRecord) and record.event["kind"] == "TrainCommit"
    ]
    assert len(commits) == _STEPS, "every step of an undisturbed run is committed"
    return Fraction(commits[-1] - commits[0], _STEPS - 1)


def simulated_crossover(workers: int, link: LinkAssumptions, kinds: KindRegistry) -> int:
    """Return the smallest number of parameters at which the ring is at least as fast as the server behind a NIC, by bisection."""
    low = int(crossover_explained(workers, link)) // 2
    high = 4 * low
    while high - low > 1:
        middle = (low + high) // 2
        ring, server = (simulated_ns(layout, workers, middle, link, kinds) for layout in ("ring", "server_nic"))
        low, high = (low, middle) if ring <= server else (middle, high)
    return high


def scenario_of(layout: Layout, workers: int, parameters: int, link: LinkAssumptions) -> Scenario:
    """Return a job of the payload model, which sends zeros of the right length. No timeout expires in it."""
    table = {
        "strategy": "ring" if layout == "ring" else "ps",
        "model": "payload",
        "features": parameters,
        "steps": _STEPS,
        "batch_size": BATCH,
        "shard_sizes": [BATCH * _STEPS] * workers,
        "compute_ns_per_sample": link.compute_ns // BATCH,
        "lease_ns": _LONG_NS,
        "retry_ns": _LONG_NS,
        "record_state": "none",
        "allow_even": True,
    }
    job = training_job(
        table,
        workers=workers,
        link=LinkPolicy(latency_ns=link.alpha_ns, bandwidth_bps=link.bandwidth_bps, occupancy="wire"),
        duration_ns=_SLACK_NS + 3 * _STEPS * int(explained_ns(layout, workers, parameters, link)),
    )
    return _behind_nic(job, link) if layout == "server_nic" else job


def _behind_nic(job: Scenario, link: LinkAssumptions) -> Scenario:
    """Put two relays in front of the hub: each route still costs the latency and the link once, and the NIC is shared."""
    nic, half, rest = link.bandwidth_bps, link.alpha_ns // 2, link.alpha_ns - link.alpha_ns // 2
    legs = [("nic_in", HUB, rest, _FREE_BPS), (HUB, "nic_out", half, _FREE_BPS)]
    for peer in job.peers[1:]:
        legs += [(peer.id, "nic_in", half, nic), ("nic_out", peer.id, rest, nic)]
    return msgspec.structs.replace(
        job,
        meshes=(),
        relays=tuple(
            [
                RelayDecl(id=name, ingress_capacity_bps=into, egress_capacity_bps_per_link=out, queue_depth_bytes=2**62)
                for name, into, out in (("nic_in", _FREE_BPS, nic), ("nic_out", nic, _FREE_BPS))
            ]
        ),
        links=tuple(
            [
                LinkDecl(source=a, target=b, overrides=LinkOverrides(latency_ns=latency_ns, bandwidth_bps=bps))
                for a, b, latency_ns, bps in legs
            ]
        ),
    )


def bench(kinds: KindRegistry, *, quick: bool, progress: Callable[[str], object]) -> Bench:
    """Compute and simulate. `progress` is called with what is done next.

    Raises:
        InputError: If two figures disagree by more than 1 % and nothing explains it.
    """
    link = LinkAssumptions()
    cells, disagreements = _steps(link, kinds, quick=quick, progress=progress)
    speedups = _speedups(cells)
    crossovers = []
    for workers in _CROSSED[quick]:
        progress(f"crossover of {workers} workers")
        crossovers.append(
            Crossover(
                workers=workers,
                textbook=float(crossover_textbook(workers, link)),
                assumed=float(crossover_explained(workers, link)),
                simulated=simulated_crossover(workers, link, kinds),
            )
        )
    result = Bench(
        assumptions=link.described(),
        cells=tuple(cells),
        speedups=speedups,
        disagreements=tuple(disagreements),
        crossovers=tuple(crossovers),
    )
    check_explained(result.disagreements)
    return result


def check_explained(disagreements: Sequence[Disagreement]) -> None:
    """Refuse a document in which figures disagree in silence.

    Raises:
        InputError: If a relative difference is above 1 % and has no explanation.
    """
    for each in disagreements:
        if abs(each.relative) > SILENT and not each.explanation:
            where = f"{each.what}, {each.workers} workers, {each.parameters} parameters"
            rule = (
                f"{each.one_tag} and {each.other_tag} differ by {100 * each.relative:+.1f} %, and nothing explains it"
            )
            raise InputError(file="(report)", field=where, rule=rule)


def _steps(
    link: LinkAssumptions, kinds: KindRegistry, *, quick: bool, progress: Callable[[str], object]
) -> tuple[list[Cell], list[Disagreement]]:
    """Return step times of every layout and size, assumed and simulated, and where the two disagree."""
    cells: list[Cell] = []
    disagreements: list[Disagreement] = []
    for parameters, layout, workers in product(_SIZES[quick], LAYOUTS, _WORKERS[quick]):
        what = LAYOUT_NAMES[layout]
        progress(f"{what}, {workers} workers, {parameters} parameters")
        assumed = float(assumed_ns(layout, workers, parameters, link)) / _MS
        explained = float(explained_ns(layout, workers, parameters, link)) / _MS
        simulated = float(simulated_ns(layout, workers, parameters, link, kinds)) / _MS
        cells += [
            Cell(tag=tag, what=what, workers=workers, parameters=parameters, value=value, unit="ms")
            for tag, value in zip(TAGS, (assumed, simulated), strict=True)
        ]
        if abs(simulated / assumed - 1) > SILENT:
            disagreements.append(
                Disagreement(
                    what=what,
                    workers=workers,
                    parameters=parameters,
                    one=assumed,
                    one_tag="assumed",
                    other=simulated,
                    other_tag="simulated",
                    unit="ms",
                    explanation=EXPLANATIONS[layout] if abs(simulated / explained - 1) <= SILENT else "",
                )
            )
    return cells, disagreements


def _speedups(cells: Sequence[Cell]) -> tuple[Cell, ...]:
    """Return N b / T(N) over b / T(1) for the middle size, by tag."""
    at = {(cell.tag, cell.what, cell.workers): cell.value for cell in cells if cell.parameters == _SPEEDUP_OF}
    return tuple(
        Cell(
            tag=tag,
            what=what,
            workers=workers,
            parameters=_SPEEDUP_OF,
            value=workers * at[tag, what, 1] / value,
            unit="x",
        )
        for (tag, what, workers), value in at.items()
    )
