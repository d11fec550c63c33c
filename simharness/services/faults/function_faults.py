"""The fault injectors of the test function itself: stalls and pauses of its peer (ruling SV10)."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness.search.draws._hypothesis import Draws
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.example.while_working import WorkSchedule
from simharness.search.faults.allowed import Faults
from simharness.search.service_rules.fault_blocks import STALL_AS_CLIENT_NS
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.process_formats.program_events import PROGRAM_STALLED
from simharness.simulator.process_formats.service_test import (
    FAULTS_BEGAN,
    FAULTS_ENDED,
    LINES_VISITED,
    TEST_PEER,
    VisitedLine,
)
from simharness.simulator.scenario.mutations import PeerPause, Stall
from simharness.support.units import NS_PER_MS, PPM

_TOTAL_ALONE_MS: Final = 4_000
"""How long faults may delay a function that is all there is to hit. That is less than the usual timeout of five seconds."""
_TOTAL_AS_CLIENT_MS: Final = 500
"""The same beside services. Another thread can finish several requests in it, and a timeout of a second does not expire."""
_PAUSES_MS: Final = st.sampled_from((100, 300, 600, 1_100, 2_100, 3_100))
"""Each is a little more than a common period or timeout."""
_KINDS_ALONE: Final = st.sampled_from((None, *[Stall.kind] * 11, *[PeerPause.kind] * 4))
"""An example has one kind, so that the kinds need not share the total."""
_KINDS_AS_CLIENT: Final = st.sampled_from((None, Stall.kind, Stall.kind, Stall.kind))
"""Only examples with random faults draw this. They are few, so most of them stall."""
_STALLS_MS: Final = Faults().stall_ms
_STALL_PPM: Final = st.sampled_from((300_000, 100_000, 30_000, 200_000, 300_000, 100_000, 30_000, 10_000, 3_000, 1_000))
"""Many functions have only some dozen points. The low chances are for those with many thousands."""
_MAX_PPM: Final = 300_000
_MEAN_STALLS: Final = (4, 16, 64)
"""How many random stalls an example should have, once its number of points is known. So `MAX_STALLS` last to its end."""


def _events_of_test(records: Iterable[Record]) -> list[Mapping[str, Any]]:
    return [item.event for item in records if isinstance(item, EventRecord) and item.host_id == TEST_PEER]


def _stall_from_now(run: Simulation, delay_ns: int, **fields: Any) -> None:
    """Inject a fault that lasts to the end of the run. The peer does not stall between its blocks."""
    left_ns = max(1, run.base.duration_ns - run.now_ns)
    run.inject(Stall(at_ns=run.now_ns, peer=TEST_PEER, duration_ns=left_ns, delay_ns=delay_ns, **fields))


class FunctionFaults(FaultInjector):
    """Stalls or pauses the peer of the test inside its blocks. `of_services` is the injector for all other peers."""

    def __init__(self, run: Simulation, draws: Draws, of_services: FaultInjector) -> None:
        super().__init__(run)
        self._draws, self._of_services, self._seen = draws, of_services, 0
        self._has_stalls = False
        self._pauses: WorkSchedule | None = None
        self._pause_left_ms, self._paused_until_ns = _TOTAL_ALONE_MS, 0

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can begin with its block.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            self._of_services.advance(run.next_ns + 1)
            self._after_instant()
        self._of_services.advance(to_ns)

    def _after_instant(self) -> None:
        run = self._run
        new, self._seen = run.records[self._seen :], len(run.records)
        if run.has_ended:
            return
        edges = [event for event in _events_of_test(new) if event["kind"] in (FAULTS_BEGAN, FAULTS_ENDED)]
        if edges:
            self._pauses = None
            if edges[-1]["kind"] == FAULTS_BEGAN:
                self._begin_block(edges[-1])
        elif self._pauses is not None and run.now_ns > self._paused_until_ns and self._pauses.is_due():
            self._pause()

    def _begin_block(self, block: Mapping[str, Any]) -> None:
        allowed, is_alone = block["own_faults"], block["is_alone"]
        # One fault serves all blocks: it lasts to the end of the run, and the peer does not stall between its blocks.
        if not allowed or self._has_stalls:
            return
        kind = self._draws(_KINDS_ALONE if is_alone else _KINDS_AS_CLIENT)
        if kind is not None and kind not in allowed:
            kind = allowed[0]
        if kind == Stall.kind and is_alone:
            self._stall(self._draws(_STALLS_MS) * NS_PER_MS, _TOTAL_ALONE_MS)
        elif kind == Stall.kind:
            self._stall(STALL_AS_CLIENT_NS, _TOTAL_AS_CLIENT_MS)
        elif kind == PeerPause.kind:
            self._pauses = WorkSchedule(self._draws)

    def _stall(self, longest_ns: int, total_ms: int) -> None:
        self._has_stalls = True
        _stall_from_now(self._run, longest_ns, prob_ppm=self._draws(_STALL_PPM), total_ns=total_ms * NS_PER_MS)

    def _pause(self) -> None:
        if length_ms := min(self._draws(_PAUSES_MS), self._pause_left_ms):
            self._pause_left_ms -= length_ms
            self._paused_until_ns = self._run.now_ns + length_ms * NS_PER_MS
            self._run.inject(PeerPause(at_ns=self._run.now_ns, peer=TEST_PEER, duration_ns=length_ms * NS_PER_MS))


class StallsAtLines(FaultInjector):
    """The only injector of a test with `max_stall_ns`. Its sites are the lines at which its peer can stall."""

    def __init__(self, run: Simulation, draws: Draws, planned: PlannedExample, max_stall_ns: int) -> None:
        super().__init__(run)
        self._draws, self._planned, self._max_stall_ns = draws, planned, max_stall_ns
        self._has_begun, self._seen = False, 0

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time until the first block that allows stalls, and inject them all there.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not (self._has_begun or run.has_ended) and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            events, self._seen = _events_of_test(run.records[self._seen :]), len(run.records)
            self._has_begun = any(
                event["kind"] == FAULTS_BEGAN and Stall.kind in event["own_faults"] for event in events
            )
            if self._has_begun and not run.has_ended:
                self._inject()
        run.advance(to_ns)

    def _inject(self) -> None:
        run, draws, planned, length_ns = self._run, self._draws, self._planned, self._max_stall_ns
        left_ns = _TOTAL_ALONE_MS * NS_PER_MS
        # Stalls of two threads at the same time can cancel each other. Only examples with random stalls try that.
        exclusive = not planned.has_random_faults
        for line, visits in planned.stalls[: max(1, left_ns // length_ns)]:
            _stall_from_now(run, length_ns, line=line, nth=1 + draws.pick(range(visits)), exclusive=exclusive)
            left_ns -= length_ns
        if planned.has_random_faults and left_ns > 0:
            points = planned.line_visits
            ppm = min(_MAX_PPM, max(1, draws.pick(_MEAN_STALLS) * PPM // points)) if points else draws(_STALL_PPM)
            _stall_from_now(run, length_ns, prob_ppm=ppm, total_ns=left_ns)

    def findings(self, records: Iterable[Record]) -> Findings:
        """Return what the finished run has shown. A line counts as tried only after a stall of the full length."""
        findings = Findings()
        for event in _events_of_test(records):
            if event["kind"] == LINES_VISITED:
                findings.lines += msgspec.convert(event["lines"], list[VisitedLine])
            elif event["kind"] == PROGRAM_STALLED:
                findings.has_effect = True
                if event["delay_ns"] == self._max_stall_ns:
                    findings.stalled.append(event["line"])
        return findings
