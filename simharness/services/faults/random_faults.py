"""Inject random faults into the services during `world.faults` blocks.

The planner's fault list tries one fixed fault at a time. Random faults cover what it leaves out:
overlapping faults, other durations and delays, and kinds such as stalls or clock errors.
`ExampleJob` uses `RandomFaults` for the examples that the planner marks as random.

Each fault is triggered by an event: the start of a block, or the nth *visit* (occurrence) of a
*site* (a class of similar messages). A block is represented by its `FaultsBegan` event, which lists
the allowed fault kinds and the *exposed* peers that they may hit.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import POOL, logarithmic
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.faults.kinds import FAULTS
from simharness.search.faults.state import FaultState
from simharness.services.faults.variant_faults import IN_FLIGHT_NS, LISTED_KINDS, with_grace
from simharness.services.shared import world_requests
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.process_formats.interactions import INTERACTION, Interaction, Site, interaction_of
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN, TEST_PEER
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import (
    RECORDER,
    After,
    Mutation,
    Triggered,
)
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_MS

SERVICE_FAULTS: Final = Faults(kinds=world_requests.FAULTS, duration_ms=logarithmic(100, 10_000))
"""Every fault that a block can allow. Some outlast the usual five-second timeout."""
_MAX_FAULTS_PER_CLIENT: Final = 3
"""The maximum number of faults per block that follow one service's requests or their replies."""
_MEAN_GAPS: Final = st.sampled_from((None, 4, 8, 2, 4, 8, 2, 16, 1))
"""The mean number of writes between two faults, or None for no faults. The range is wide because a
block may contain 3 writes or 100. Repeated values are more likely."""
_GAP_FRACTIONS: Final = st.sampled_from(range(POOL))
_DELAYS_NS: Final = st.sampled_from((*[IN_FLIGHT_NS] * 9, NS_PER_MS, 30 * NS_PER_MS, 300 * NS_PER_MS))
"""Most faults strike while their message is in flight. Longer delays hit work that sends no messages."""
_WRITE_WEIGHT: Final = 1_024
_READ_WEIGHT: Final = _WRITE_WEIGHT // 16
"""How much a site's first visit shortens the gap to the next fault, for writes and for all other messages."""


def require_possible_kinds(block: Mapping[str, Any], base: Scenario, host_kinds: KindRegistry) -> None:
    """Check the fault kinds in a block's `FaultsBegan` event.

    Raises:
        ArgumentError: If a kind is not possible on this system.
    """
    state = FaultState(base, kinds_of(base, host_kinds), block["peers"])
    for kind in block["faults"]:
        if block["peers"] and not FAULTS[kind].possible(state):
            raise ArgumentError("world.faults", f"{kind} is not possible on this system")


class _RandomSchedule:
    """Decides which of one client's messages are followed by a fault.

    `_gap` counts down by the weight of each message, and a fault is due when it drops below zero.
    Each client has its own schedule. With a shared schedule, the first service in a call chain
    would use up the faults, and a background worker would get none.
    """

    def __init__(self, draws: Draws) -> None:
        self._draws = draws
        self._mean_gap = draws(_MEAN_GAPS)
        self._faults_left = _MAX_FAULTS_PER_CLIENT if self._mean_gap else 0
        self._gap = self._draw_gap()

    def _draw_gap(self) -> int:
        if not self._mean_gap or not self._faults_left:
            return 0
        max_gap = 2 * self._mean_gap * _WRITE_WEIGHT
        return max_gap * self._draws(_GAP_FRACTIONS) // POOL

    def is_due(self, visit: Interaction, nth: int) -> bool:
        """Count the nth visit of a site, and return whether a fault should follow it."""
        weight = _WRITE_WEIGHT if visit.effect.can_write else _READ_WEIGHT
        # Repeat visits count less, so that a polling loop does not attract all the faults.
        self._gap -= max(1, weight // nth)
        if self._gap >= 0 or not self._faults_left:
            return False
        self._faults_left -= 1
        self._gap = self._draw_gap()
        return True


class RandomFaults(FaultInjector):
    """Injects one fault at the start of each block, and further ones after random messages."""

    def __init__(self, run: Simulation, draws: Draws, host_kinds: KindRegistry) -> None:
        super().__init__(run)
        self._draws = draws
        self._host_kinds = host_kinds
        self._records_read = 0
        self._visit_counts = Counter[Site]()
        # The latest block's event, its fault kinds, the peers that they may hit, and a schedule for each client.
        self._block: Mapping[str, Any] = {}
        self._fault_kinds: list[str] = []
        self._exposed_peers: list[str] = []
        self._schedules: dict[str, _RandomSchedule] = {}

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can come right after its message.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            new_records, self._records_read = run.records[self._records_read :], len(run.records)
            for record in new_records:
                if isinstance(record, EventRecord):
                    if record.host_id == TEST_PEER and record.event["kind"] == FAULTS_BEGAN:
                        self._begin_block(record.event)
                    elif (visit := interaction_of(record.event)) is not None:
                        self._on_visit(visit)
        run.advance(to_ns)

    def _begin_block(self, block: Mapping[str, Any]) -> None:
        self._block = block
        self._exposed_peers = block["peers"]
        self._schedules = {}
        self._fault_kinds = [
            kind for kind in block["faults"] if self._exposed_peers and FAULTS[kind].possible(self._fault_free_state())
        ]
        if not self._fault_kinds or self._run.has_ended:
            return
        # Prefer the kinds that the fault list never tries, such as stalls and clock errors. They
        # should span the block's work, so its start is the best time for them.
        preferred = [kind for kind in self._fault_kinds if kind not in LISTED_KINDS]
        if not preferred:
            preferred = self._fault_kinds
        candidates = self._draws.pick((preferred, preferred, preferred, self._fault_kinds))
        self._inject_random(None, self._draws.pick(candidates))

    def _on_visit(self, visit: Interaction) -> None:
        self._visit_counts[visit.site] += 1
        if not self._fault_kinds or not (visit.peer in self._exposed_peers or visit.other_peer in self._exposed_peers):
            return
        # A fault can follow only the latest visit of a site, and one instant may have several.
        if visit.site.is_file or self._visit_counts[visit.site] != self._run.visits(visit.site) or self._run.has_ended:
            return
        if visit.client not in self._schedules:
            self._schedules[visit.client] = _RandomSchedule(self._draws)
        if self._schedules[visit.client].is_due(visit, self._visit_counts[visit.site]):
            self._inject_random(visit, self._draws.pick(self._fault_kinds))

    def _inject_random(self, visit: Interaction | None, kind: str) -> None:
        """Inject a fault after `visit`, or after the start of the block if `visit` is None."""
        outward = self._draw_target(visit)
        inward = LinkRef(source=outward.target, target=outward.source)
        template = self._draws(FAULTS[kind].draws(SERVICE_FAULTS, self._fault_free_state(), self._run.now_ns))
        fault = template.aimed_at(peer=outward.source, cut=outward, links=(outward, inward))
        recorder = TEST_PEER if visit is None else visit.peer
        fault = with_grace(fault, recorder, self._block, self._run.base)
        trigger = self._make_trigger(visit, self._draws(_DELAYS_NS))
        duration_ns = self._draws(SERVICE_FAULTS.duration_ms) * NS_PER_MS
        self._inject(fault, trigger, duration_ns)

    def _draw_target(self, visit: Interaction | None) -> LinkRef:
        """Return a link whose source is the peer to hit, and whose target is the other party.

        `RECORDER` stands for whichever peer records the triggering event. Unlike a replica's name,
        it still means the sender after shrinking has changed the arguments.
        """
        exposed = self._exposed_peers
        if visit is None:
            return LinkRef(source=self._draws.pick(exposed), target=RECORDER)
        hits_sender = visit.peer in exposed
        if hits_sender and visit.other_peer in exposed:
            hits_sender = self._draws.pick((True, False))
        if hits_sender:
            return LinkRef(source=RECORDER, target=visit.other_peer)
        return LinkRef(source=visit.other_peer, target=RECORDER)

    def _fault_free_state(self) -> FaultState:
        """Return the state of the peers as if none were down."""
        return FaultState(self._run.base, kinds_of(self._run.base, self._host_kinds), self._exposed_peers)

    def _make_trigger(self, visit: Interaction | None, delay_ns: int) -> After:
        """Return the trigger for a visit of this instant, or else for the start of the block."""
        if visit is None:
            return After(event=FAULTS_BEGAN, nth=self._run.event_counts[FAULTS_BEGAN], delay_ns=delay_ns)
        return After(event=INTERACTION, site=visit.site, nth=self._run.visits(visit.site), delay_ns=delay_ns)

    def _inject(self, fault: Mutation, after: After, duration_ns: int) -> None:
        """Inject a fault. If it needs a repair, such as healing a partition, that follows after `duration_ns`."""
        later = replace(after, delay_ns=after.delay_ns + duration_ns)
        entries = [Triggered(after=after, mutation=fault)]
        entries += [Triggered(after=later, mutation=end) for end in fault.end(0, self._run.base)]
        self._run.inject_after(*entries)
