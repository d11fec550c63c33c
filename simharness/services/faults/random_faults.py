"""Inject random faults into the services during `world.faults` blocks.

The planner's fault list tries one fixed fault at a time. Random faults cover what it leaves out:
overlapping faults, other durations and delays, and kinds such as stalls or clock errors.
`ExampleJob` uses `RandomFaults` for the examples that the planner marks as random.

A *site* is a class of similar messages, such as `POST /orders` from the test to `api`, and a *visit*
is one such message. We watch the run, and draw a fault at the start of each block and after some
visits. The fault is saved relative to that event, as in "restart the receiver 1 ms after the third
`POST /orders`", so that it stays in place when shrinking changes the timing.

`RandomFaults` follows the run, `_RandomSchedule` decides when a fault is due, and `_BlockFaults`
draws the fault. A seed reproduces an example only as long as the order of the draws stays the same.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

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
"""The length of one gap, in units of 1/`POOL` of twice the mean gap."""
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
    For example, a gap of 2,000 is used up by two different writes (1,024 each), or by four
    repetitions of the same write (1,024 + 512 + 341 + 256).

    Each client (a service that sends requests) has its own schedule. With a shared schedule, the
    first service in a call chain would use up the faults, and a background worker would get none.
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


class _Target(NamedTuple):
    """The peer that a fault hits, and the other end in the case of a network fault.

    Either may be `RECORDER`, which the engine replaces with the peer that records the triggering
    event. Unlike a replica's name, it still means the sender after shrinking has changed the run.
    """

    victim: str
    other_end: str


class _BlockFaults:
    """Draws and injects the faults of one block.

    `block` is the block's `FaultsBegan` event. Its field `faults` lists the allowed fault kinds,
    and `peers` lists the *exposed* peers, which those faults may hit.
    """

    def __init__(self, block: Mapping[str, Any], run: Simulation, draws: Draws, host_kinds: KindRegistry) -> None:
        self._block = block
        self._run = run
        self._draws = draws
        self._exposed_peers: list[str] = block["peers"]
        self._healthy_state = FaultState(run.base, kinds_of(run.base, host_kinds), self._exposed_peers)
        """The peers as if none were down. It is never updated, so faults can overlap freely."""
        self._fault_kinds: list[str] = []
        """The allowed kinds that are possible on this system."""
        if self._exposed_peers:
            self._fault_kinds = [kind for kind in block["faults"] if FAULTS[kind].possible(self._healthy_state)]
        self._schedule_by_client: dict[str, _RandomSchedule] = {}

    def inject_at_start(self) -> None:
        """Inject the fault that follows the start of the block."""
        if not self._fault_kinds:
            return
        # In three draws of four, prefer the kinds that the fault list never tries, such as stalls
        # and clock errors. They should span the block's work, so its start is the best time.
        preferred = [kind for kind in self._fault_kinds if kind not in LISTED_KINDS]
        if not preferred:
            preferred = self._fault_kinds
        candidates = self._draws.pick((preferred, preferred, preferred, self._fault_kinds))
        kind = self._draws.pick(candidates)
        target = _Target(victim=self._draws.pick(self._exposed_peers), other_end=RECORDER)
        trigger = After(event=FAULTS_BEGAN, nth=self._run.event_counts[FAULTS_BEGAN], delay_ns=0)
        self._inject(kind, target, trigger, recorder=TEST_PEER)

    def inject_if_due(self, visit: Interaction, nth: int) -> None:
        """Count the nth visit of a site, and let a fault follow it if its client's schedule says so."""
        targets = self._possible_targets(visit)
        if not self._fault_kinds or not targets:
            return
        if visit.client not in self._schedule_by_client:
            self._schedule_by_client[visit.client] = _RandomSchedule(self._draws)
        if self._schedule_by_client[visit.client].is_due(visit, nth):
            kind = self._draws.pick(self._fault_kinds)
            target = self._draws.pick(targets)
            trigger = After(event=INTERACTION, site=visit.site, nth=nth, delay_ns=0)
            self._inject(kind, target, trigger, recorder=visit.peer)

    def _possible_targets(self, visit: Interaction) -> list[_Target]:
        """Return a target for each exposed end of a message. The sender, `visit.peer`, records the visit."""
        targets = []
        if visit.peer in self._exposed_peers:
            targets.append(_Target(victim=RECORDER, other_end=visit.other_peer))
        if visit.other_peer in self._exposed_peers:
            targets.append(_Target(victim=visit.other_peer, other_end=RECORDER))
        return targets

    def _inject(self, kind: str, target: _Target, trigger: After, *, recorder: str) -> None:
        """Draw a fault's parameters, and inject it a random delay after the event that `recorder` recorded."""
        run = self._run
        template = self._draws(FAULTS[kind].draws(SERVICE_FAULTS, self._healthy_state, run.now_ns))
        outward = LinkRef(source=target.victim, target=target.other_end)
        inward = LinkRef(source=target.other_end, target=target.victim)
        # Each fault class uses only the argument that suits it.
        fault = template.aimed_at(peer=target.victim, cut=outward, links=(outward, inward))
        fault = with_grace(fault, recorder, self._block, run.base)  # SIGKILL may follow a SIGTERM

        delay_ns = self._draws(_DELAYS_NS)
        duration_ns = self._draws(SERVICE_FAULTS.duration_ms) * NS_PER_MS
        start = replace(trigger, delay_ns=delay_ns)
        end = replace(trigger, delay_ns=delay_ns + duration_ns)
        # A partition, for example, needs a repair to heal it. A pause ends by itself and has none.
        repairs = [Triggered(after=end, mutation=repair) for repair in fault.end(0, run.base)]
        run.inject_after(Triggered(after=start, mutation=fault), *repairs)


class RandomFaults(FaultInjector):
    """Advances a run, and passes each new message to the `_BlockFaults` of the latest block.

    We need not watch for the end of a block, because visits are recorded only inside blocks.
    """

    def __init__(self, run: Simulation, draws: Draws, host_kinds: KindRegistry) -> None:
        super().__init__(run)
        self._draws = draws
        self._host_kinds = host_kinds
        self._records_read = 0
        self._visits_read = Counter[Site]()
        """The visits among the records read so far. Like a trigger's `nth`, it counts across blocks."""
        self._latest_block: _BlockFaults | None = None

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can come right after its message.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            if run.has_ended:
                break  # type: ignore[unreachable]  # `advance` can end the run
            new_records = run.records[self._records_read :]
            self._records_read = len(run.records)
            for record in new_records:
                if not isinstance(record, EventRecord):
                    continue
                if record.host_id == TEST_PEER and record.event["kind"] == FAULTS_BEGAN:
                    self._latest_block = _BlockFaults(record.event, run, self._draws, self._host_kinds)
                    self._latest_block.inject_at_start()
                elif (visit := interaction_of(record.event)) is not None:
                    self._on_visit(visit)
        run.advance(to_ns)

    def _on_visit(self, visit: Interaction) -> None:
        self._visits_read[visit.site] += 1
        if self._latest_block is None or visit.site.is_file:
            return  # file changes are visits too, but random faults follow only messages
        nth = self._visits_read[visit.site]
        # The engine can attach a fault only to a site's latest visit, and one instant may have several.
        if nth == self._run.visits(visit.site):
            self._latest_block.inject_if_due(visit, nth)
