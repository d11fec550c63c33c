"""Runs programs of tests/processes/apps in memory."""

import hashlib
from contextlib import closing
from typing import Any, NamedTuple

from simharness.processes.program.kind import KIND
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import MemorySink, engine_for
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario_files.kind_config import resolve_config

MS = 1_000_000
S = 1_000_000_000
LINK = LinkPolicy(
    latency_ns=5 * MS,
    jitter_stddev_ns=MS,
    loss_prob_ppm=0,
    reorder_prob_ppm=0,
    bandwidth_bps=100_000_000,
    cold_dial_penalty_ns=0,
    cache_warm_after_ns=1,
    cache_invalidate_after_idle_ns=3600 * S,
)


class Ran(NamedTuple):
    """The events of a run: time in ns, peer, event."""

    events: list[tuple[int, str | None, dict[str, Any]]]
    digest: str

    def of(self, peer: str, kind: str) -> list[dict[str, Any]]:
        """Return the events of one kind that one peer recorded."""
        return [event for _, host, event in self.events if host == peer and event["kind"] == kind]

    def printed(self, peer: str = "a") -> list[str]:
        """Return the lines that a peer printed."""
        return [event["text"] for event in self.of(peer, "ProgramPrinted")]

    def failures(self) -> list[str]:
        """Return how programs failed."""
        return [event["traceback"] for _, _, event in self.events if event["kind"] == "ProgramFailed"]


def scenario_of(
    entry: str,
    *,
    peers: tuple[str, ...] = ("a",),
    seconds: int = 10,
    mutations: tuple[Mutation, ...] = (),
    link: LinkPolicy = LINK,
    seed: int = 1,
    **config: Any,
) -> Scenario:
    """Return a scenario in which every peer runs the same program."""
    full = entry if "." in entry else f"tests.processes.apps.{entry}"
    facts = PeerFacts(id=peers[0], initial_state="ready", tick_period_ns=0, peer_ids=peers)
    resolved, errors = resolve_config(KIND, {"entry": full, **config}, facts)
    assert not errors, errors
    return Scenario(
        name="program",
        seed=seed,
        duration_ns=seconds * S,
        default_link=link,
        peers=tuple(PeerDecl(id=peer, kind="program", initial_state="ready", kind_config=resolved) for peer in peers),
        meshes=(MeshDecl(),),
        mutations=mutations,
    )


def run(entry: str, **options: Any) -> Ran:
    """Run a program on every peer; see `scenario_of` for the options."""
    return run_scenario(scenario_of(entry, **options))


def run_scenario(scenario: Scenario) -> Ran:
    """Run a scenario of programs."""
    sink = MemorySink()
    with closing(engine_for(scenario, Kinds(), sink)) as engine:
        engine.run()
    events = [
        (record.virtual_time_ns, record.host_id, record.event)
        for record in sink.records
        if isinstance(record, EventRecord)
    ]
    return Ran(events, hashlib.sha256(repr(events).encode()).hexdigest())
