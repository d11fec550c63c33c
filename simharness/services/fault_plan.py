"""The fault plan of a service test: faults follow the messages inside the blocks of `world.faults` (ruling SV3)."""

from typing import Final

import msgspec
from hypothesis import strategies as st

from simharness.model.errors import ArgumentError
from simharness.model.fault_ends import end_of
from simharness.model.fault_targets import aimed_at
from simharness.model.interactions import interaction_of
from simharness.model.kind import KindRegistry
from simharness.model.links import LinkRef
from simharness.model.mutations import RECORDER, After, Triggered
from simharness.model.records import EventRecord
from simharness.model.service_test import FAULTS_BEGAN, TEST_PEER
from simharness.model.units import NS_PER_MS
from simharness.properties._hypothesis import Draws
from simharness.properties.faults.allowed import Faults
from simharness.properties.faults.kinds import FAULTS
from simharness.properties.faults.plan import FaultPlan
from simharness.properties.faults.state import FaultState
from simharness.properties.simulation import Simulation
from simharness.properties.strategies import POOL, logarithmic
from simharness.run import kinds_of
from simharness.services import world
from simharness.services.message_weights import FULL_WEIGHT, MessageWeights

SERVICE_FAULTS: Final = Faults(kinds=world.FAULTS, duration_ms=logarithmic(100, 10_000))
"""All that a block may allow. Some faults outlast the usual timeout of five seconds."""
_MAX_FAULTS: Final = 3
"""Faults in one block that follow the requests of one service, and their replies."""
_MEAN_GAPS: Final = st.sampled_from((None, 4, 8, None, 4, 8, 2, 16, 1))
"""The mean number of messages of full weight between two faults; None for no faults. A block may have 3 of them or 100."""
_GAPS: Final = st.sampled_from(range(POOL))
_DELAYS_NS: Final = st.sampled_from((*[1_000] * 9, NS_PER_MS, 30 * NS_PER_MS, 300 * NS_PER_MS))
"""Most faults come before the answer to their message. Later ones hit work that sends nothing."""


class _FaultSchedule:
    """Chooses the messages of one service that faults follow.

    Each service has its own. With one for all, the first service in a chain would take the faults, and a worker would get none.
    """

    def __init__(self, draws: Draws) -> None:
        self._draws, self._mean_gap = draws, draws(_MEAN_GAPS)
        self._left = _MAX_FAULTS if self._mean_gap else 0
        self._gap = self._draw_gap()

    def _draw_gap(self) -> int:
        return 2 * self._mean_gap * FULL_WEIGHT * self._draws(_GAPS) // POOL if self._mean_gap and self._left else 0

    def is_due(self, weight: int) -> bool:
        """Count a message, and tell whether a fault follows it."""
        self._gap -= weight
        if self._gap >= 0 or not self._left:
            return False
        self._left -= 1
        self._gap = self._draw_gap()
        return True


class FaultsAfterMessages(FaultPlan):
    """Lets faults follow random messages, each with a chance in proportion to its weight."""

    def __init__(self, run: Simulation, draws: Draws, host_kinds: KindRegistry) -> None:
        super().__init__(run)
        self._draws, self._host_kinds = draws, host_kinds
        self._weights, self._seen = MessageWeights(), 0
        # Of the latest block: the kinds of faults, the peers that they may hit, and a schedule for each client.
        self._kinds: list[str] = []
        self._exposed: list[str] = []
        self._schedules: dict[str, _FaultSchedule] = {}

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can come right after its message.

        Raises:
            EngineAbort: If the run is aborted.
            ArgumentError: If a block names a fault that the system cannot have.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            new, self._seen = run.records[self._seen :], len(run.records)
            for record in new:
                if isinstance(record, EventRecord) and self._is_due(record) and self._exposed and not run.has_ended:
                    run.inject_after(*self._draw_fault(record))
        run.advance(to_ns)

    def _is_due(self, record: EventRecord) -> bool:
        """Count an event, and tell whether a fault follows it. One may follow a message, or the start of a block."""
        event, sender = record.event, str(record.host_id)
        if sender == TEST_PEER and event["kind"] == FAULTS_BEGAN:
            self._kinds, self._exposed, self._schedules = event["faults"], event["peers"], {}
            client, weight = TEST_PEER, FULL_WEIGHT
        elif (
            (visit := interaction_of(event))
            and not visit.site.is_file
            and (visit.peer in self._exposed or visit.other_peer in self._exposed)
        ):
            client, weight = visit.client, self._weights.weigh(visit)
        else:
            return False
        if client not in self._schedules:
            self._schedules[client] = _FaultSchedule(self._draws)
        return self._schedules[client].is_due(weight)

    def _draw_fault(self, record: EventRecord) -> list[Triggered]:
        """Return a fault at one end of a message, and its end. At the start of a block it hits any service."""
        draws, exposed, kind = self._draws, self._exposed, self._draws.pick(self._kinds)
        visit = interaction_of(record.event)
        sender, receiver = str(record.host_id), visit.other_peer if visit else draws.pick(exposed)
        hits_sender = sender in exposed and (receiver not in exposed or draws.pick((True, False)))
        # `RECORDER` is whichever replica sends the message, so the fault stays in place while the arguments shrink.
        peer, other = (RECORDER, receiver) if hits_sender else (receiver, RECORDER)
        base = self._run.base
        state = FaultState(base, kinds_of(base, self._host_kinds), exposed)  # as if no peer were down
        if not FAULTS[kind].possible(state):
            raise ArgumentError("world.faults", f"{kind} is not possible on this system")
        drawn = draws(FAULTS[kind].draws(SERVICE_FAULTS, state, self._run.now_ns))
        outward, inward = LinkRef(source=peer, target=other), LinkRef(source=other, target=peer)
        fault = aimed_at(drawn, peer=peer, cut=outward, links=(outward, inward))
        event, site = record.event["kind"], visit.site if visit else None
        nth = self._run.event_counts[event] if site is None else self._run.visits(site)
        after = After(event=event, site=site, nth=nth, delay_ns=draws(_DELAYS_NS))
        later = msgspec.structs.replace(after, delay_ns=after.delay_ns + draws(SERVICE_FAULTS.duration_ms) * NS_PER_MS)
        ends = [Triggered(after=later, mutation=end) for end in end_of(fault, 0, base)]
        return [Triggered(after=after, mutation=fault), *ends]
