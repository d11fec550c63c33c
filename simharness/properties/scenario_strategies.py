"""Strategies for complete scenarios: a base, faults, snapshots and assertions. For tests without a state machine."""

import msgspec
from hypothesis import strategies as st

from simharness.checks.templates import Facts
from simharness.model.mutations import Mutation
from simharness.model.scenario import Scenario, SnapshotDecl
from simharness.model.units import NS_PER_MS
from simharness.properties.declared_assertions import Declared, bound, deadline_ns
from simharness.properties.fault_state import FaultState
from simharness.properties.faults import FAULTS, Swarm, swarm
from simharness.properties.number_strategies import Number, ints, pick, value_of
from simharness.registry import KINDS
from simharness.run import kinds_of


@st.composite
def fault_timelines(
    draw: st.DrawFn, base: Scenario, *, faults: Swarm, duration_ms: int = 20_000, most: int = 6
) -> tuple[Mutation, ...]:
    """Return faults in order of time. First a subset of the fault kinds is drawn, then faults of these kinds (swarm testing).

    Args:
        draw: Given by Hypothesis.
        base: The scenario whose peers and links the faults hit.
        faults: The possible faults; see `swarm`.
        duration_ms: The latest time of a fault.
        most: The most faults.
    """
    fault_state = FaultState(base, kinds_of(base, KINDS), faults.peers)
    enabled = draw(faults.subsets())
    times = draw(st.lists(ints(0, duration_ms), max_size=most if enabled else 0))
    timeline: list[Mutation] = []
    for at_ms in sorted(times):
        kind = draw(pick(enabled))
        if FAULTS[kind].possible(fault_state):
            mutation = draw(FAULTS[kind].draws(faults, fault_state, at_ms * NS_PER_MS))
            fault_state.follow(mutation)
            timeline.append(mutation)
    return tuple(timeline)


_NO_FAULTS = swarm()


@st.composite
def scenarios(
    draw: st.DrawFn,
    base: st.SearchStrategy[Scenario],
    *,
    faults: Swarm = _NO_FAULTS,
    duration_ms: Number = 20_000,
    snapshot_every_ms: int | None = None,
    assertions: tuple[Declared, ...] = (),
    name: str = "drawn",
) -> Scenario:
    """Return complete scenarios, as the loader would return them for a file. See `fault_timelines` and `meshes`."""
    start = draw(base)
    end_ms = value_of(draw, duration_ms)
    mutations = draw(fault_timelines(start, faults=faults, duration_ms=end_ms))
    end_ns = end_ms * NS_PER_MS
    last_ns = max(end_ns, *map(deadline_ns, bound(assertions, _facts(start, end_ns, mutations))), 0)
    every = range(snapshot_every_ms, end_ms + 1, snapshot_every_ms) if snapshot_every_ms else ()
    taken = tuple(snapshot for snapshot in start.snapshots if snapshot.at_ns <= last_ns)
    return msgspec.structs.replace(
        start,
        name=name,
        duration_ns=last_ns,
        mutations=mutations,
        snapshots=(*taken, *(SnapshotDecl(at_ns=at_ms * NS_PER_MS) for at_ms in every)),
        assertions=bound(assertions, _facts(start, last_ns, mutations)),
    )


def _facts(base: Scenario, end_ns: int, mutations: tuple[Mutation, ...]) -> Facts:
    return Facts(scenario=base, end_ns=end_ns, mutations=mutations)
