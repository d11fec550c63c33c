"""Stall or pause the test function itself, to expose races in the code that it calls.

A *stall* delays one thread or task at a line of code, whereas a *pause* freezes the whole test
peer. `ExampleJob` uses `StallsAtLines` for tests that set `max_stall_ns`, as `pytest --simulate`
does, and `FunctionFaults` for other examples with random faults.

The test peer is *alone* in a `world.faults` block that names no service. Otherwise it is a *client*
of the services, and gets only short stalls so that its own timeouts do not expire.

A block starts with a `FaultsBegan` event. Its field `own_faults` lists the kinds that may hit the
test peer, and `is_alone` tells the two cases apart. We inject a `Stall` in advance, and the peer
applies it either at the `nth` visit of one `line`, or with the probability `prob_ppm` (parts per
million) at each opportunity, until the delays add up to `total_ns`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness.processes.faults.delays import PROGRAM_STALLED, Stall
from simharness.processes.faults.timing import draw_work_instants
from simharness.processes.shared.service_events import (
    FAULTS_BEGAN,
    FAULTS_ENDED,
    LINES_VISITED,
    TEST_PEER,
    VisitedLine,
)
from simharness.search.draws._hypothesis import Draws
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.services.faults.fault_blocks import STALL_AS_CLIENT_NS
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.scenario.faults.peers import PeerPause
from simharness.support.units import NS_PER_MS, PPM

_TOTAL_ALONE_MS: Final = 4_000
"""The maximum total delay when the test peer is alone. It stays below the usual five-second timeout."""
_TOTAL_AS_CLIENT_MS: Final = 500
"""The maximum total delay of a client. Another thread can finish several requests in this time, but
a one-second timeout does not expire."""
_PAUSES_MS: Final = st.sampled_from((100, 300, 600, 1_100, 2_100, 3_100))
"""Each pause is slightly longer than a common period or timeout."""
_KINDS_ALONE: Final = st.sampled_from((None, *[Stall.kind] * 11, *[PeerPause.kind] * 4))
"""None means no fault, and repeated values are more likely. A block draws only one kind. Stalls
and pauses each have their own total delay."""
_KINDS_AS_CLIENT: Final = st.sampled_from((None, Stall.kind, Stall.kind, Stall.kind))
"""Few examples have random faults at all, so most of those should stall."""
_STALLS_MS: Final = Faults().stall_ms
_STALL_PPM: Final = st.sampled_from((300_000, 100_000, 30_000, 200_000, 300_000, 100_000, 30_000, 10_000, 3_000, 1_000))
"""The chance of stalling at each opportunity. Many tests offer only a few dozen opportunities; the
low values suit tests with thousands."""
_MAX_PPM: Final = 300_000
_MEAN_STALLS: Final = (4, 16, 64)
"""How many random stalls to aim for, once the number of line visits is known. These values keep a
run from reaching the peer's `MAX_STALLS` limit long before its end."""


def _events_of_test(records: Iterable[Record]) -> list[Mapping[str, Any]]:
    return [item.event for item in records if isinstance(item, EventRecord) and item.host_id == TEST_PEER]


class _EventReader:
    """Reads each event of the test peer once, while the run advances."""

    def __init__(self, run: Simulation) -> None:
        self._run = run
        self._records_read = 0

    def read_new(self) -> list[Mapping[str, Any]]:
        new_records = self._run.records[self._records_read :]
        self._records_read += len(new_records)
        return _events_of_test(new_records)


def _stall_from_now(run: Simulation, delay_ns: int, **fields: Any) -> None:
    """Inject a `Stall` that lasts until the run ends. The test peer ignores it outside its blocks."""
    remaining_ns = max(1, run.base.duration_ns - run.now_ns)
    run.inject(Stall(at_ns=run.now_ns, peer=TEST_PEER, duration_ns=remaining_ns, delay_ns=delay_ns, **fields))


class FunctionFaults:
    """Stalls or pauses the test peer at random inside its blocks.

    It wraps `advance_services`, which advances the run and injects the faults of all other peers.
    Each block draws a fault kind, until one draws stalls. Those stalls then cover all later blocks
    too. Pauses end with their block, and share one budget for the whole run.
    """

    def __init__(self, run: Simulation, draws: Draws, advance_services: Callable[[int], None]) -> None:
        self._run = run
        self._draws = draws
        self._advance_services = advance_services
        self._events = _EventReader(run)
        self._has_stalls = False
        self._instants = 0
        self._pause_instants: list[int] = []
        """The instants of the open block that are followed by a pause. Those during a pause do not count."""
        self._pause_budget_ms = _TOTAL_ALONE_MS
        self._paused_until_ns = 0

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can begin with its block.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            self._advance_services(run.next_ns + 1)
            self._after_instant()
        self._advance_services(to_ns)

    def _after_instant(self) -> None:
        run = self._run
        if run.has_ended:
            return
        block_events = [event for event in self._events.read_new() if event["kind"] in (FAULTS_BEGAN, FAULTS_ENDED)]
        if block_events:
            # One block may end and another begin in the same instant, so only the last event counts.
            self._instants = 0
            self._pause_instants = []
            if block_events[-1]["kind"] == FAULTS_BEGAN:
                self._begin_block(block_events[-1])
        elif run.now_ns > self._paused_until_ns:
            self._instants += 1
            if self._instants in self._pause_instants:
                self._pause()

    def _begin_block(self, block: Mapping[str, Any]) -> None:
        """Draw the test peer's faults for a block, given its `FaultsBegan` event."""
        allowed_kinds = block["own_faults"]
        is_alone = block["is_alone"]
        if not allowed_kinds or self._has_stalls:
            return
        kind = self._draws(_KINDS_ALONE if is_alone else _KINDS_AS_CLIENT)
        if kind is not None and kind not in allowed_kinds:
            kind = allowed_kinds[0]
        if kind == Stall.kind and is_alone:
            self._stall(self._draws(_STALLS_MS) * NS_PER_MS, _TOTAL_ALONE_MS)
        elif kind == Stall.kind:
            self._stall(STALL_AS_CLIENT_NS, _TOTAL_AS_CLIENT_MS)
        elif kind == PeerPause.kind:
            self._pause_instants = draw_work_instants(self._draws)

    def _stall(self, longest_ns: int, total_ms: int) -> None:
        self._has_stalls = True
        _stall_from_now(self._run, longest_ns, prob_ppm=self._draws(_STALL_PPM), total_ns=total_ms * NS_PER_MS)

    def _pause(self) -> None:
        if length_ms := min(self._draws(_PAUSES_MS), self._pause_budget_ms):
            self._pause_budget_ms -= length_ms
            self._paused_until_ns = self._run.now_ns + length_ms * NS_PER_MS
            self._run.inject(PeerPause(at_ns=self._run.now_ns, peer=TEST_PEER, duration_ns=length_ms * NS_PER_MS))


class StallsAtLines:
    """Stalls the test peer at the lines that `StallPlanner` has chosen, and optionally at random.

    Call `advance` until the run ends, then `findings`.
    """

    def __init__(self, run: Simulation, draws: Draws, planned: PlannedExample, max_stall_ns: int) -> None:
        self._run = run
        self._draws = draws
        self._planned = planned
        self._max_stall_ns = max_stall_ns
        self._has_reached_block = False
        self._events = _EventReader(run)

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time until the first block that allows stalls, and inject them all there.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not (self._has_reached_block or run.has_ended) and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            events = self._events.read_new()
            self._has_reached_block = any(
                event["kind"] == FAULTS_BEGAN and Stall.kind in event["own_faults"] for event in events
            )
            if self._has_reached_block and not run.has_ended:
                self._inject()
        run.advance(to_ns)

    def _inject(self) -> None:
        planned = self._planned
        stall_ns = self._max_stall_ns
        budget_ns = _TOTAL_ALONE_MS * NS_PER_MS
        # Simultaneous stalls of two threads can cancel out, so only random examples allow them.
        exclusive = not planned.has_random_faults
        max_lines = max(1, budget_ns // stall_ns)
        for line, visit_count in planned.stalls[:max_lines]:
            nth = 1 + self._draws.pick(range(visit_count))
            _stall_from_now(self._run, stall_ns, line=line, nth=nth, exclusive=exclusive)
            budget_ns -= stall_ns
        if planned.has_random_faults and budget_ns > 0:
            _stall_from_now(self._run, stall_ns, prob_ppm=self._draw_stall_ppm(), total_ns=budget_ns)

    def _draw_stall_ppm(self) -> int:
        if not self._planned.line_visits:
            return self._draws(_STALL_PPM)
        ppm = self._draws.pick(_MEAN_STALLS) * PPM // self._planned.line_visits
        return min(_MAX_PPM, max(1, ppm))

    def findings(self, records: Iterable[Record]) -> Findings:
        """Return the lines that the finished run visited, and the lines that got a full-length stall."""
        findings = Findings()
        for event in _events_of_test(records):
            if event["kind"] == LINES_VISITED:
                findings.lines += msgspec.convert(event["lines"], list[VisitedLine])
            elif event["kind"] == PROGRAM_STALLED:
                findings.has_effect = True
                if event["delay_ns"] == self._max_stall_ns:
                    findings.stalled.append(event["line"])
        return findings
