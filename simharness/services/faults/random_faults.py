"""Random faults in the services of a test, inside the blocks of `world.faults` (rulings SV3, SV7).

They reach what the fault list leaves out: faults that overlap, other lengths and delays, and kinds such as stalls or wrong clocks.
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
"""All that a block may allow. Some faults outlast the usual timeout of five seconds."""
_MAX_RANDOM: Final = 3
"""Random faults in one block that follow the requests of one service, and their replies."""
_MEAN_GAPS: Final = st.sampled_from((None, 4, 8, 2, 4, 8, 2, 16, 1))
"""The mean number of writes between two random faults; None for no faults. A block may have 3 of them or 100."""
_GAPS: Final = st.sampled_from(range(POOL))
_DELAYS_NS: Final = st.sampled_from((*[IN_FLIGHT_NS] * 9, NS_PER_MS, 30 * NS_PER_MS, 300 * NS_PER_MS))
"""Most random faults come before the answer to their message. Later ones hit work that sends nothing."""
_WRITE: Final = 1_024
_OTHER: Final = _WRITE // 16
"""How much of a gap the first visit of a site fills."""


def require_possible_kinds(block: Mapping[str, Any], base: Scenario, host_kinds: KindRegistry) -> None:
    """Check the event that has begun a block.

    Raises:
        ArgumentError: If it names a kind of faults that the system cannot have.
    """
    state = FaultState(base, kinds_of(base, host_kinds), block["peers"])
    for kind in block["faults"]:
        if block["peers"] and not FAULTS[kind].possible(state):
            raise ArgumentError("world.faults", f"{kind} is not possible on this system")


class _RandomSchedule:
    """Chooses the messages of one service that random faults follow.

    Each service has its own. With one for all, the first service in a chain would take the faults, and a worker would get none.
    """

    def __init__(self, draws: Draws) -> None:
        self._draws, self._mean_gap = draws, draws(_MEAN_GAPS)
        self._left = _MAX_RANDOM if self._mean_gap else 0
        self._gap = self._draw_gap()

    def _draw_gap(self) -> int:
        return 2 * self._mean_gap * _WRITE * self._draws(_GAPS) // POOL if self._mean_gap and self._left else 0

    def is_due(self, visit: Interaction, nth: int) -> bool:
        """Count the nth visit of a site, and tell whether a fault follows it. Later visits count less, or polling would get all."""
        self._gap -= max(1, (_WRITE if visit.effect.can_write else _OTHER) // nth)
        if self._gap >= 0 or not self._left:
            return False
        self._left -= 1
        self._gap = self._draw_gap()
        return True


class RandomFaults(FaultInjector):
    """Injects one fault at the start of each block, and further ones after random messages."""

    def __init__(self, run: Simulation, draws: Draws, host_kinds: KindRegistry) -> None:
        super().__init__(run)
        self._draws, self._host_kinds, self._seen = draws, host_kinds, 0
        self._visits = Counter[Site]()
        # The latest block's event, its fault kinds, the peers that they may hit, and a schedule for each client.
        self._block: Mapping[str, Any] = {}
        self._kinds: list[str] = []
        self._exposed: list[str] = []
        self._schedules: dict[str, _RandomSchedule] = {}

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can come right after its message.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            new, self._seen = run.records[self._seen :], len(run.records)
            for record in new:
                if isinstance(record, EventRecord):
                    if record.host_id == TEST_PEER and record.event["kind"] == FAULTS_BEGAN:
                        self._begin_block(record.event)
                    elif (visit := interaction_of(record.event)) is not None:
                        self._visit(visit)
        run.advance(to_ns)

    def _begin_block(self, block: Mapping[str, Any]) -> None:
        self._block, self._exposed, self._schedules = block, block["peers"], {}
        self._kinds = [kind for kind in block["faults"] if self._exposed and FAULTS[kind].possible(self._state())]
        if not self._kinds or self._run.has_ended:
            return
        # A stall or a wrong clock should cover the work, so it begins with the block. The list never tries these kinds.
        unlisted = [kind for kind in self._kinds if kind not in LISTED_KINDS] or self._kinds
        self._inject_random(None, self._draws.pick(self._draws.pick((unlisted, unlisted, unlisted, self._kinds))))

    def _visit(self, visit: Interaction) -> None:
        self._visits[visit.site] += 1
        if not self._kinds or not (visit.peer in self._exposed or visit.other_peer in self._exposed):
            return
        # A fault can follow only the latest visit of a site, and one instant may have several.
        if visit.site.is_file or self._visits[visit.site] != self._run.visits(visit.site) or self._run.has_ended:
            return
        if visit.client not in self._schedules:
            self._schedules[visit.client] = _RandomSchedule(self._draws)
        if self._schedules[visit.client].is_due(visit, self._visits[visit.site]):
            self._inject_random(visit, self._draws.pick(self._kinds))

    def _inject_random(self, visit: Interaction | None, kind: str) -> None:
        """Inject a fault at one end of a message. At the start of a block it hits any service."""
        draws, exposed = self._draws, self._exposed
        receiver = visit.other_peer if visit else draws.pick(exposed)
        hits_sender = visit and visit.peer in exposed and (receiver not in exposed or draws.pick((True, False)))
        # `RECORDER` is whichever replica sends the message, so the fault stays in place while the arguments shrink.
        peer, other = (RECORDER, receiver) if hits_sender else (receiver, RECORDER)
        drawn = draws(FAULTS[kind].draws(SERVICE_FAULTS, self._state(), self._run.now_ns))
        outward, inward = LinkRef(source=peer, target=other), LinkRef(source=other, target=peer)
        fault = drawn.aimed_at(peer=peer, cut=outward, links=(outward, inward))
        fault = with_grace(fault, visit.peer if visit else TEST_PEER, self._block, self._run.base)
        self._inject(fault, self._after(visit, draws(_DELAYS_NS)), draws(SERVICE_FAULTS.duration_ms) * NS_PER_MS)

    def _state(self) -> FaultState:
        """Return the state of the peers as if none were down."""
        return FaultState(self._run.base, kinds_of(self._run.base, self._host_kinds), self._exposed)

    def _after(self, visit: Interaction | None, delay_ns: int) -> After:
        """Return the trigger for a visit of this instant, or else for the start of the block."""
        if visit is None:
            return After(event=FAULTS_BEGAN, nth=self._run.event_counts[FAULTS_BEGAN], delay_ns=delay_ns)
        return After(event=INTERACTION, site=visit.site, nth=self._run.visits(visit.site), delay_ns=delay_ns)

    def _inject(self, fault: Mutation, after: After, duration_ns: int) -> None:
        """Inject a fault, and its ends if it needs any."""
        later = replace(after, delay_ns=after.delay_ns + duration_ns)
        entries = [Triggered(after=after, mutation=fault)]
        entries += [Triggered(after=later, mutation=end) for end in fault.end(0, self._run.base)]
        self._run.inject_after(*entries)
