"""Compare simulated training step times with a cost model (docs/specification/training.md, section 19).

A *layout* is ring all-reduce, a parameter server with a private link to each worker, or a server
whose traffic shares one network interface (NIC). Each layout has three step times:

- *assumed*: the textbook formula;
- *explained*: that formula, corrected for the known effects in `EXPLANATIONS`;
- *simulated*: measured on the virtual clock, including control messages and queueing.

The report shows the assumed and simulated times. If they differ, the explained time must match the
simulation, or `bench` raises an error. The *crossover* is the model size above which the ring is
faster than the server behind one NIC.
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
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.training.report.report_schema import TAGS, Bench, Cell, Crossover, Disagreement
from simharness.systems.training.strategies import HUB, training_job

MAX_UNEXPLAINED: Final = 0.01
"""The largest relative difference between two step times that needs no explanation."""

# The model sizes (in parameters) and worker counts to measure, keyed by the `quick` flag.
_SIZES: Final = {False: (1_000, 100_000, 1_000_000), True: (1_000, 100_000)}
_WORKERS: Final = {False: (1, 2, 4, 8, 16), True: (1, 2, 4)}
_CROSSOVER_WORKERS: Final = {False: (2, 4, 8, 16), True: (2, 4)}
_BYTES_PER_PARAMETER: Final = 8
_SPEEDUP_MODEL_SIZE: Final = 100_000

Layout = Literal["ring", "server", "server_nic"]
LAYOUTS: Final[tuple[Layout, ...]] = ("ring", "server", "server_nic")
LAYOUT_NAMES: Final[dict[Layout, str]] = {
    "ring": "ring",
    "server": "server, private links",
    "server_nic": "server behind one NIC",
}
BATCH: Final = 4
_STEPS: Final = 4
"""Steps per simulation. The first includes start-up, so only the others are timed."""
_UNLIMITED_BPS: Final = 10**15
_UNLIMITED_BYTES: Final = 2**62
_LONG_TIMEOUT_NS: Final = 3_600 * NS_PER_S
_SLACK_NS: Final = 100_000_000


class LinkAssumptions(msgspec.Struct, frozen=True, kw_only=True):
    """The assumptions about links and computing time."""

    alpha_ns: int = 100_000
    """One-way latency."""
    bandwidth_bps: int = 1_250_000_000
    """Bytes (not bits) per second, for each link and for the server's NIC."""
    compute_ns: int = 4_000_000
    """The time that a worker needs to compute one step's gradient."""

    def wire_ns(self, parameters: int) -> Fraction:
        """Return the transmission time of a vector with this many parameters."""
        return Fraction(_BYTES_PER_PARAMETER * parameters * NS_PER_S, self.bandwidth_bps)

    def described(self) -> str:
        """Describe the assumptions for the report."""
        network = f"one-way latency {self.alpha_ns / 1e6:g} ms, links and NIC {self.bandwidth_bps / 1e9:g} GB/s"
        return f"{network}, {self.compute_ns / 1e6:g} ms of compute a step and worker, float64, no loss, no fault"


def assumed_ns(layout: Layout, workers: int, parameters: int, link: LinkAssumptions) -> Fraction:
    """Return the textbook's step time."""
    vector_ns = link.wire_ns(parameters)
    if layout == "ring":
        # Reduce-scatter and all-gather each take N - 1 rounds, which send 1/N of the vector.
        return link.compute_ns + 2 * (workers - 1) * (link.alpha_ns + vector_ns / workers)
    push_and_pull_ns = 2 * (link.alpha_ns + vector_ns)
    if layout == "server":
        return link.compute_ns + push_and_pull_ns
    return link.compute_ns + push_and_pull_ns + 2 * workers * vector_ns


def explained_ns(layout: Layout, workers: int, parameters: int, link: LinkAssumptions) -> Fraction:
    """Return the step time including the effects that the textbook omits (see `EXPLANATIONS`)."""
    if layout == "ring":
        return assumed_ns(layout, workers, parameters, link) + 2 * link.alpha_ns
    if layout == "server":
        return assumed_ns(layout, workers, parameters, link)
    return assumed_ns("server", workers, parameters, link) + (workers + 1) * link.wire_ns(parameters)


EXPLANATIONS: Final[dict[Layout, str]] = {
    "ring": "The textbook has no commit. Here nobody applies before the hub has heard READY from all and said COMMIT: one more "
    "round trip, two latencies, at every size.",
    "server": "",
    "server_nic": "The textbook lets all pulls and all pushes queue at the NIC, 2 N vectors. Pulls leave one after the other, so "
    "the workers finish one after the other, and pushes overlap with pulls: N + 1 vectors remain.",
}
"""The report's text on why `explained_ns` differs from `assumed_ns`."""


def crossover_textbook(workers: int, link: LinkAssumptions) -> Fraction:
    """Return the model size at which `assumed_ns` is equal for `ring` and `server_nic`."""
    return _crossover(workers, link, extra_ring_latencies=2 * (workers - 2), server_vectors=2 * workers + 2)


def crossover_explained(workers: int, link: LinkAssumptions) -> Fraction:
    """Return the model size at which `explained_ns` is equal for `ring` and `server_nic`."""
    return _crossover(workers, link, extra_ring_latencies=2 * (workers - 1), server_vectors=workers + 3)


def _crossover(workers: int, link: LinkAssumptions, *, extra_ring_latencies: int, server_vectors: int) -> Fraction:
    """Return the size at which the ring saves as much transmission time as it adds latency."""
    ring_vectors = Fraction(2 * (workers - 1), workers)
    saved_ns_per_parameter = (server_vectors - ring_vectors) * link.wire_ns(1)
    return extra_ring_latencies * link.alpha_ns / saved_ns_per_parameter


def simulated_ns(layout: Layout, workers: int, parameters: int, link: LinkAssumptions, kinds: KindRegistry) -> Fraction:
    """Simulate a job, and return the mean time between its commits."""
    run = simulate(scenario_of(layout, workers, parameters, link), kinds)
    commits = [
        record.virtual_time_ns
        for record in run.records
        if isinstance(record, EventRecord) and record.event["kind"] == "TrainCommit"
    ]
    assert len(commits) == _STEPS, "every step of an undisturbed run is committed"
    return Fraction(commits[-1] - commits[0], _STEPS - 1)


def simulated_crossover(workers: int, link: LinkAssumptions, kinds: KindRegistry) -> int:
    """Find the simulated crossover by bisection, between half and twice the predicted size."""
    low = int(crossover_explained(workers, link)) // 2
    high = 4 * low
    while high - low > 1:
        middle = (low + high) // 2
        ring_ns = simulated_ns("ring", workers, middle, link, kinds)
        server_ns = simulated_ns("server_nic", workers, middle, link, kinds)
        if ring_ns <= server_ns:
            high = middle
        else:
            low = middle
    return high


def scenario_of(layout: Layout, workers: int, parameters: int, link: LinkAssumptions) -> Scenario:
    """Build a job without faults or timeouts. Its `payload` model only sends zeros of the right length."""
    config = {
        "strategy": "ring" if layout == "ring" else "ps",
        "model": "payload",
        "features": parameters,
        "steps": _STEPS,
        "batch_size": BATCH,
        "shard_sizes": [BATCH * _STEPS] * workers,
        "compute_ns_per_sample": link.compute_ns // BATCH,
        "lease_ns": _LONG_TIMEOUT_NS,
        "retry_ns": _LONG_TIMEOUT_NS,
        "record_state": "none",
        "allow_even": True,
    }
    job = training_job(
        config,
        workers=workers,
        link=LinkPolicy(latency_ns=link.alpha_ns, bandwidth_bps=link.bandwidth_bps, occupancy="wire"),
        duration_ns=_SLACK_NS + 3 * _STEPS * int(explained_ns(layout, workers, parameters, link)),
    )
    return _behind_nic(job, link) if layout == "server_nic" else job


def _behind_nic(job: Scenario, link: LinkAssumptions) -> Scenario:
    """Model the server's NIC as two relays, one per direction, that all workers share.

    Each route now has two legs. They split the latency, and only the worker's leg limits the
    bandwidth, so that a message still pays for its link exactly once.
    """
    bps = link.bandwidth_bps
    first_leg_ns = link.alpha_ns // 2
    second_leg_ns = link.alpha_ns - first_leg_ns
    legs = [_leg("nic_in", HUB, second_leg_ns, _UNLIMITED_BPS), _leg(HUB, "nic_out", first_leg_ns, _UNLIMITED_BPS)]
    for worker in job.peers[1:]:  # The first peer is the server, `HUB`.
        legs.append(_leg(worker.id, "nic_in", first_leg_ns, bps))
        legs.append(_leg("nic_out", worker.id, second_leg_ns, bps))
    relays = (
        RelayDecl(
            id="nic_in",
            ingress_capacity_bps=_UNLIMITED_BPS,
            egress_capacity_bps_per_link=bps,
            queue_depth_bytes=_UNLIMITED_BYTES,
        ),
        RelayDecl(
            id="nic_out",
            ingress_capacity_bps=bps,
            egress_capacity_bps_per_link=_UNLIMITED_BPS,
            queue_depth_bytes=_UNLIMITED_BYTES,
        ),
    )
    return msgspec.structs.replace(job, meshes=(), relays=relays, links=tuple(legs))


def _leg(source: str, target: str, latency_ns: int, bandwidth_bps: int) -> LinkDecl:
    overrides = LinkOverrides(latency_ns=latency_ns, bandwidth_bps=bandwidth_bps)
    return LinkDecl(source=source, target=target, overrides=overrides)


def bench(kinds: KindRegistry, *, quick: bool, progress: Callable[[str], object]) -> Bench:
    """Run all benchmarks. `progress` receives a description of each before it starts.

    Raises:
        InputError: If two figures disagree by more than 1 % and nothing explains it.
    """
    link = LinkAssumptions()
    cells, disagreements = _measure_step_times(link, kinds, quick=quick, progress=progress)
    speedups = _speedups(cells)
    crossovers = []
    for workers in _CROSSOVER_WORKERS[quick]:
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
    """Check that every significant difference between two step times has an explanation.

    Raises:
        InputError: If a relative difference is above 1 % and has no explanation.
    """
    for disagreement in disagreements:
        if abs(disagreement.relative) > MAX_UNEXPLAINED and not disagreement.explanation:
            where = f"{disagreement.what}, {disagreement.workers} workers, {disagreement.parameters} parameters"
            sources = f"{disagreement.one_tag} and {disagreement.other_tag}"
            rule = f"{sources} differ by {100 * disagreement.relative:+.1f} %, and nothing explains it"
            raise InputError(file="(report)", field=where, rule=rule)


def _measure_step_times(
    link: LinkAssumptions, kinds: KindRegistry, *, quick: bool, progress: Callable[[str], object]
) -> tuple[list[Cell], list[Disagreement]]:
    """Return step times of every layout and size, assumed and simulated, and where the two disagree."""
    cells: list[Cell] = []
    disagreements: list[Disagreement] = []
    for parameters, layout, workers in product(_SIZES[quick], LAYOUTS, _WORKERS[quick]):
        layout_name = LAYOUT_NAMES[layout]
        progress(f"{layout_name}, {workers} workers, {parameters} parameters")
        assumed = float(assumed_ns(layout, workers, parameters, link)) / NS_PER_MS
        explained = float(explained_ns(layout, workers, parameters, link)) / NS_PER_MS
        simulated = float(simulated_ns(layout, workers, parameters, link, kinds)) / NS_PER_MS
        cells += [
            Cell(tag=tag, what=layout_name, workers=workers, parameters=parameters, value=value, unit="ms")
            for tag, value in zip(TAGS, (assumed, simulated), strict=True)
        ]
        if abs(simulated / assumed - 1) > MAX_UNEXPLAINED:
            disagreements.append(
                Disagreement(
                    what=layout_name,
                    workers=workers,
                    parameters=parameters,
                    one=assumed,
                    one_tag="assumed",
                    other=simulated,
                    other_tag="simulated",
                    unit="ms",
                    explanation=EXPLANATIONS[layout] if abs(simulated / explained - 1) <= MAX_UNEXPLAINED else "",
                )
            )
    return cells, disagreements


def _speedups(cells: Sequence[Cell]) -> tuple[Cell, ...]:
    """Return the throughput of N workers relative to one, N * T(1) / T(N), for a single model size."""
    step_times = {
        (cell.tag, cell.what, cell.workers): cell.value for cell in cells if cell.parameters == _SPEEDUP_MODEL_SIZE
    }
    return tuple(
        Cell(
            tag=tag,
            what=layout_name,
            workers=workers,
            parameters=_SPEEDUP_MODEL_SIZE,
            value=workers * step_times[tag, layout_name, 1] / value,
            unit="x",
        )
        for (tag, layout_name, workers), value in step_times.items()
    )
