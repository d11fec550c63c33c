"""The discrete-event loop that runs a scenario (§4).

`simulator/run.py` builds one `Engine` per run. The engine repeatedly pops the earliest entry from
its queue, sets the virtual clock to that entry's time, and dispatches it. No time passes while a
host runs. `queue.py` describes the entries and their order.

A *peer* is a simulated machine, and its *host* is the code that runs there. A *mutation* is a
fault, a repair or a command. It either has a fixed time or is *triggered* by an event.

This module holds the loop. The engine's parts do the rest:

- `HostRuntime` calls hosts and carries out their actions. It owns the peers, the heap and the clock;
- `FaultRuntime` applies mutations;
- `Triggers` enqueues the mutations that wait for an event;
- `Commands` checks the answers to commands.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final, Literal, cast

from simharness.simulator.disk.interface import DISK_FAULT_ERRORS, CrashableDisk
from simharness.simulator.engine.call_trace import CallTrace
from simharness.simulator.engine.execution import DeliveryObserver, LiveEvaluator, Network, RecordSink, Termination
from simharness.simulator.engine.fault_runtime import FaultRuntime
from simharness.simulator.engine.host_runtime import HostRuntime, host_raised
from simharness.simulator.engine.peer_state import NEVER, PeerState
from simharness.simulator.engine.queue import (
    DELIVER,
    END,
    ENVELOPE,
    FAILED,
    MACHINE_FAULTS,
    MUTATE,
    MUTATIONS,
    NOTICE,
    SNAPSHOT,
    SNAPSHOTS,
    STARTS,
    TERMINATE,
    TICK,
    TIMER,
    WAKE,
    QueueEntry,
    Tick,
    band,
    deliveries,
    envelope_entry,
    start_entry,
)
from simharness.simulator.engine.records import CALL_INTERRUPTED, SnapshotRecord
from simharness.simulator.engine.traced_runtime import CallTracingRuntime, MessageTracingRuntime
from simharness.simulator.hosts.host import Host, TimerFired
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation, PeerMutation
from simharness.simulator.scenario.scenario import Scenario, SnapshotDecl
from simharness.simulator.scenario.triggers import Site, Triggered
from simharness.support.errors import EngineAbort, OutsideError, SimharnessError
from simharness.support.interrupts import is_interrupt
from simharness.support.process_state import rare_collections, side_effects_limited

SAME_INSTANT_LIMIT: Final = 1_000_000
"""Dispatches at one instant before a run counts as a zero-delay loop."""

_FLOOD_ADVICE: Final = "In a flood, look for a message that is always answered or forwarded"

_QUEUE_CHECK_INTERVAL: Final = 4096
"""The number of dispatches between two checks of the queue's length."""


class Engine:
    """One run of one scenario.

    Call `run()`, or drive the run step by step. Both ways produce the same records.

    1. `run_until(t)` stops before the first entry at time `t`.
    2. `inject` adds a mutation or a snapshot at `t` or later. Repeat these two steps as needed.
    3. `finish(end_ns)` ends the run. To abandon the run instead, call `close`.

    A debugger sets `is_kept_open`. The end of the run then only makes `run_until` return early.

    The queue has two parts: the heap, and a deque that spares most ticks the cost of heap
    operations. Both are ordered by (time, sequence number), and the loop merges them.

    Args:
        scenario: The validated scenario; its declared mutations and snapshots are enqueued at once.
        network: Routes sends and applies mutations.
        kinds: A host kind for every kind that the scenario names.
        disks: A disk for every peer.
        sink: Takes every record.
        evaluator: Sees every record, and ends the run early if the scenario allows that.
        observer: Sees the delay breakdown of each delivery.
        root: The source of random numbers. By default it is built from the scenario's seed.
        wanted_events: The kinds of host events to record, or None for all.
        call_trace: Is filled with the messages of the run and, unless it limits their number, with the host calls.
        max_dispatches: Abort after this many dispatches in total; None for no limit.
        max_pending: Abort when more entries than this are queued; checked every 4096 dispatches. None
            for no limit.
        max_same_instant: Abort after this many dispatches at one virtual instant.

    Raises:
        EngineAbort: From every method that advances the run, if a rule of §4 is broken.
    """

    def __init__(
        self,
        scenario: Scenario,
        *,
        network: Network,
        kinds: Mapping[str, Kind],
        disks: Mapping[str, CrashableDisk],
        sink: RecordSink,
        evaluator: LiveEvaluator | None = None,
        observer: DeliveryObserver | None = None,
        root: Root | None = None,
        wanted_events: frozenset[str] | None = None,
        call_trace: CallTrace | None = None,
        max_dispatches: int | None = None,
        max_pending: int | None = None,
        max_same_instant: int = SAME_INSTANT_LIMIT,
    ) -> None:
        create_hosts: Callable[..., HostRuntime] = HostRuntime
        if call_trace is not None:
            tracing_class = CallTracingRuntime if call_trace.max_messages is None else MessageTracingRuntime
            create_hosts = partial(tracing_class, call_trace)
        with rare_collections():
            self._hosts = create_hosts(scenario, network, kinds, disks, sink, evaluator, observer, root, wanted_events)
        self._faults = FaultRuntime(self._hosts, scenario)
        self._triggers = self._hosts.triggers
        self._peers = self._hosts.peers
        self._heap = self._hosts.heap
        self.event_counts = self._triggers.counts
        self.answers = self._hosts.commands.answers
        self._duration_ns = scenario.duration_ns
        self.interrupted_calls: list[tuple[str, int]] = []
        """The peer and time of each host call that a disk fault interrupted."""
        self._early_evaluator = evaluator if scenario.early_terminate_on_all_assertions_resolved else None
        self._max_dispatches = max_dispatches
        self._max_same_instant = max_same_instant
        self._max_pending = max_pending
        self._sorted_peers = tuple(self._peers[peer_id] for peer_id in sorted(self._peers))
        self._mutation_seq = band(MUTATIONS)
        self._snapshot_seq = band(SNAPSHOTS)
        self._machine_fault_seq = band(MACHINE_FAULTS)
        self._end_seq = band(TERMINATE)
        self._declared: list[Mutation] = []  # a mutation's record holds its index in this list
        self._reached_ns = 0  # the latest `run_until` time; nothing may be injected before it
        self._dispatches = 0
        self._dispatches_before_instant = 0
        self._termination: Termination | None = None
        self.is_kept_open = False
        self.passed_end_ns: int | None = None
        """When the run would have ended, if it is kept open."""
        self._ticks: deque[Tick] = deque()
        self._last_tick_ns = 0  # of the tick last appended to `_ticks`; earlier ticks must use the heap

        start_seq = band(STARTS)
        for peer in self._peers.values():
            if peer.starts:
                peer.held.append(start_entry(peer, 0))
                heappush(self._heap, (0, next(start_seq), WAKE, peer))
        for peer in self._peers.values():
            if peer.ticked:
                heappush(self._heap, Tick(peer.first_tick_ns(), next(start_seq), peer).entry())
        for mutation in scenario.mutations:
            self.inject(mutation)
        for triggered in scenario.triggered:
            self.inject_after(triggered)
        for snapshot in scenario.snapshots:
            self.inject(snapshot)

    # --- driving ---------------------------------------------------------------------------------------------------

    @property
    def now_ns(self) -> int:
        """Virtual time of the last dispatch."""
        return self._hosts.now_ns

    @property
    def dispatches(self) -> int:
        """How many entries have been dispatched."""
        return self._dispatches

    @property
    def termination(self) -> Termination | None:
        """How the run ended, or None while it is running."""
        return self._termination

    @property
    def next_ns(self) -> int:
        """The time of the next entry, which may turn out to be cancelled."""
        next_in_heap_ns = self._heap[0][0] if self._heap else NEVER
        next_tick_ns = self._ticks[0].at_ns if self._ticks else NEVER
        return min(next_in_heap_ns, next_tick_ns)

    def running_hosts(self) -> dict[str, Host]:
        """Return the unwrapped host of every peer that is not dead, by peer id."""
        return {peer.id: peer.bare_host for peer in self._peers.values() if not peer.dead}

    def host_of(self, peer_id: str) -> Host:
        """Return the latest unwrapped host of a peer, even if the peer is dead."""
        return self._peers[peer_id].bare_host

    def paused_until_ns(self, peer_id: str) -> int:
        """Return when the latest pause of a peer ends."""
        return self._peers[peer_id].paused_until_ns

    def dead_peers(self) -> tuple[str, ...]:
        """Return the killed peers that have not restarted, in id order."""
        return tuple(peer.id for peer in self._sorted_peers if peer.dead)

    def run(self) -> Termination:
        """Run to the scenario's `duration_ns`."""
        return self.finish(self._duration_ns)

    def run_until(self, at_ns: int) -> None:
        """Dispatch every entry before `at_ns`."""
        if self._termination is None:
            self._reached_ns = max(self._reached_ns, at_ns)
            self._run_and_close_on_error(at_ns)

    def inject(self, item: Mutation | SnapshotDecl) -> None:
        """Enqueue a mutation or a snapshot request as if the scenario had declared it.

        Raises:
            EngineAbort: If the run is over, or if `item` is dated before the last `run_until` or
                is a `PeerMutation` of an unknown peer.
        """
        if self._termination is not None:
            raise EngineAbort(rule="inject-after-end", detail="the run is over", at_ns=self.now_ns)
        if item.at_ns < self._reached_ns:
            detail = f"time never goes back: {item.at_ns} < {self._reached_ns}"
            raise EngineAbort(rule="inject-in-the-past", detail=detail, at_ns=self.now_ns)
        if isinstance(item, SnapshotDecl):
            heappush(self._heap, (item.at_ns, next(self._snapshot_seq), SNAPSHOT))
            return
        if isinstance(item, PeerMutation) and item.peer not in self._peers:
            raise EngineAbort(rule="unknown-peer", detail=f"mutation names {item.peer!r}", at_ns=self.now_ns)
        if item.precedes_start and isinstance(item, PeerMutation) and self._peers[item.peer].kind.is_external:
            # This band sorts before starts, so a fault at time 0 also affects the host's start-up.
            sequence = next(self._machine_fault_seq)
        else:
            sequence = next(self._mutation_seq)
        heappush(self._heap, (item.at_ns, sequence, MUTATE, item, len(self._declared)))
        self._declared.append(item)

    def apply_later(self, mutation: Mutation) -> None:
        """Enqueue a mutation that the scenario does not declare, also during a host call. It must not be in the past."""
        self._hosts.apply_later(mutation)

    def declared_mutations(self) -> tuple[Mutation, ...]:
        """Return the timed mutations of the scenario, and those that `inject` has added since."""
        return tuple(self._declared)

    def keep_off(self, peer_id: str, *, is_off: bool) -> None:
        """Set whether `PeerResurrect` mutations for this peer are ignored."""
        self._peers[peer_id].is_kept_off = is_off

    def notify_at(self, peer_id: str, notice: Any, at_ns: int) -> None:
        """Pass a notice to a host's `recv` at a later time."""
        _, _, *operands = envelope_entry(self._peers[peer_id], notice, at_ns)
        heappush(self._heap, (at_ns, self._hosts.next_sequence(), *operands))

    def end_now(self) -> None:
        """End the run as if the current time were its duration. Deliveries and timers still due now do not run."""
        heappush(self._heap, (self.now_ns, next(self._end_seq), END))

    def inject_after(self, triggered: Triggered) -> None:
        """Add a mutation that is triggered by a future event, or by the latest event of its kind.

        Raises:
            EngineAbort: If the mutation is due before the last `run_until`.
        """
        self._triggers.add(triggered, self._reached_ns, self.now_ns)

    def forget_triggered(self) -> tuple[Triggered, ...]:
        """Drop the triggers whose event has not occurred yet, and return the remaining triggers."""
        return self._triggers.forget_waiting()

    def applied_triggers(self) -> tuple[Triggered, ...]:
        """Return the trigger of each triggered mutation that has become due so far."""
        return tuple([triggered for triggered, mutation in self._triggers.fired if mutation.at_ns <= self.now_ns])

    def aimed_triggers(self) -> tuple[tuple[Triggered, Mutation], ...]:
        """Return a (trigger, concrete mutation) pair for each mutation that a trigger has enqueued."""
        return tuple(self._triggers.fired)

    def not_applied(self) -> tuple[str, ...]:
        """Explain each triggered mutation that was never applied, in one sentence each."""
        return self._triggers.not_applied()

    def count_visits(self, site_class: type[Site]) -> None:
        """Count events for their sites too, so that a fault can wait for a visit."""
        self._triggers.site_class = site_class

    def is_killed_at(self, peer_id: str, site: Site, ahead: int) -> bool:
        """Predict whether a trigger will kill a peer at once on its `ahead`-th next visit to a site.

        Events are only counted after a host call returns. A host uses this prediction to stop in
        mid-call, at the visit where it is meant to die.
        """
        return self._triggers.will_kill(peer_id, site, ahead, self.now_ns)

    def close(self) -> None:
        """Abandon the run before its end. See `HostRuntime.close`."""
        self._hosts.close()

    def finish(self, at_ns: int) -> Termination:
        """Run through the end of the run at `at_ns` and return how it ended."""
        if self._termination is None:
            if at_ns < self._reached_ns:
                self._hosts.abort("finish-in-the-past", f"{at_ns} < {self._reached_ns}")
            heappush(self._heap, (at_ns, next(self._end_seq), END))
            self._run_and_close_on_error(None)
        assert self._termination is not None
        return self._termination

    def _run_and_close_on_error(self, before_ns: int | None) -> None:
        """Run the loop, and close the hosts if it raises."""
        try:
            self._run_and_record_abort(before_ns)
        except BaseException:
            with suppress(EngineAbort, OutsideError):  # the first error is the one to report
                self.close()
            raise

    def _run_and_record_abort(self, before_ns: int | None) -> None:
        """Run the loop. Turn a host's exception into an `EngineAbort`, and store any abort in `termination`."""
        try:
            with side_effects_limited(), rare_collections():
                while not self._run_until_disk_crash(before_ns):
                    pass
            if self._termination is not None:
                self.close()
        except EngineAbort as abort:
            self._termination = Termination(reason="aborted", at_ns=self.now_ns, detail=str(abort))
            raise
        except BaseException as error:  # `sys.exit()` in a host ends the run, not the program
            if isinstance(error, SimharnessError) or is_interrupt(error):
                raise
            peer = self._hosts.current_peer
            wrapped = host_raised(error, None if peer is None else peer.id, self.now_ns)
            self._termination = Termination(reason="aborted", at_ns=self.now_ns, detail=str(wrapped))
            raise wrapped from error

    def _run_until_disk_crash(self, before_ns: int | None) -> bool:
        """Run the loop, and return whether it finished.

        A disk fault that a host does not handle unwinds the loop as an exception. In that case,
        kill the peer, schedule its restart and return False, so that the caller re-enters the loop.
        """
        try:
            self._loop(before_ns)
        except DISK_FAULT_ERRORS:
            peer = self._hosts.current_peer
            assert peer is not None, "only hosts change disks"
            assert peer.disk_faults is not None, "without a fault no change is refused"
            self._hosts.record_engine_event(peer.id, {"kind": CALL_INTERRUPTED})
            if not peer.kind.is_external:  # an external host loses none of its earlier events
                self.interrupted_calls.append((peer.id, self.now_ns))
            self._faults.apply_now(PeerKill(at_ns=self.now_ns, peer=peer.id))
            self.apply_later(PeerResurrect(at_ns=peer.disk_faults.restart_ns, peer=peer.id))
            return False
        return True

    def _loop(self, before_ns: int | None) -> None:  # noqa: C901, PLR0912, PLR0915  # the hot loop: calls cost more than branches
        """Dispatch entries until the run ends, the queue is empty, or the next entry is not before `before_ns`.

        For speed, attributes are cached in local variables, and entries are plain tuples of
        (time, sequence number, operation, *operands). `QueueEntry` lists the operands.
        """
        hosts = self._hosts
        heap = hosts.heap
        ticks = self._ticks
        lost = hosts.lost_messages
        evaluator = self._early_evaluator
        now_ns = hosts.now_ns
        dispatches = self._dispatches
        # The dispatch at which the run is aborted if the clock has not advanced by then.
        per_instant = self._max_same_instant + 1
        limit_check_at = self._next_limit_check()
        livelock_at = self._dispatches_before_instant + per_instant
        first_tick = ticks[0] if ticks else None
        entry: QueueEntry = ()
        while True:  # CPython 3.11 does not specialise a running loop that has a condition
            # Pop the earlier of the two queue heads. `tick` becomes None if that is the heap's `entry`.
            tick = first_tick
            if heap:
                entry = heap[0]
                at_ns: int = entry[0]
                if tick is not None and at_ns <= tick.at_ns and (at_ns < tick.at_ns or entry[1] < tick.sequence):
                    tick = None
            elif tick is None:
                return
            if tick is not None:
                at_ns = tick.at_ns
            if before_ns is not None and at_ns >= before_ns:
                return
            if tick is None:
                heappop(heap)
                operation: int = entry[2]
            else:
                ticks.popleft()
                operation = TICK

            # Advance the clock, and check the limits.
            if at_ns != now_ns:
                hosts.now_ns = now_ns = at_ns
                self._dispatches_before_instant = dispatches
                livelock_at = dispatches + per_instant
            self._dispatches = dispatches = dispatches + 1
            if dispatches >= livelock_at or dispatches == limit_check_at:
                self._abort_if_over_limits(entry if tick is None else tick.entry())
                limit_check_at = self._next_limit_check()

            # Dispatch, testing for the most frequent operations first.
            if operation == DELIVER:
                if not lost or entry[6].message_id not in lost:  # entry[6] is `DeliveryEntry.arrival`
                    hosts.deliver(entry)
            elif operation == TICK:
                if tick is None:
                    tick = cast("Tick", entry[4])
                peer = tick.peer
                if peer.life == tick.life:  # otherwise a kill or a restart has ended this chain of ticks
                    if peer.may_skip and at_ns < peer.idle_ticks.checked_until_ns:
                        peer.idle_ticks.skipped += 1
                    elif at_ns >= peer.no_ticks_before_ns:
                        hosts.current_peer = peer
                        peer.may_skip = True
                        actions = peer.host.tick(at_ns)
                        if actions != ():  # most ticks do nothing
                            hosts.perform(peer, actions, in_recv=False)
                    elif not peer.halted:
                        hosts.report_suppressed_call(peer)
                    # Reuse the object for the peer's next tick.
                    tick.at_ns = next_ns = at_ns + peer.period_ns
                    tick.sequence = hosts.sequence = hosts.sequence + 1
                    if next_ns < self._last_tick_ns:  # peers have different periods
                        heappush(heap, tick.entry())
                    else:
                        ticks.append(tick)
                        self._last_tick_ns = next_ns
                first_tick = ticks[0] if ticks else None
            elif operation == TIMER:
                _, _, _, peer, instance, token = entry
                if peer.instance == instance:
                    hosts.deliver_envelope(peer, TimerFired(token), entry)
            elif operation == NOTICE:
                _, _, _, notice, message_id = entry
                hosts.fire_notice(notice, message_id)
            elif operation == FAILED:
                hosts.report_failure(entry)
            elif operation == MUTATE:
                _, _, _, mutation, index = entry
                self._faults.mutate(mutation, index)
            elif operation == SNAPSHOT:
                self._take_snapshots()
            elif operation == WAKE:
                _, _, _, peer = entry
                hosts.wake(peer)
            elif operation == ENVELOPE:
                hosts.release(entry)
            else:  # END
                self._end("duration")
                return
            if evaluator is not None and evaluator.all_final(at_ns):
                self._end("early")
                return

    def _end(self, reason: Literal["duration", "early"]) -> None:
        """End the run now, unless it is kept open."""
        if self.is_kept_open:
            self._reached_ns = self.now_ns
            if self.passed_end_ns is None:
                self.passed_end_ns = self.now_ns
            return
        for peer in self._sorted_peers:
            self._hosts.record_last_events(peer, is_killed=False)
        self._termination = Termination(reason=reason, at_ns=self.now_ns)

    def _next_limit_check(self) -> int:
        """Return the dispatch count at which to check the limits next.

        Checks fall on fixed counts, so a run aborts at the same point however the caller steps it.
        """
        budget = NEVER if self._max_dispatches is None else self._max_dispatches
        if self._max_pending is None:
            return budget
        next_queue_check = (self._dispatches // _QUEUE_CHECK_INTERVAL + 1) * _QUEUE_CHECK_INTERVAL
        return min(budget, next_queue_check)

    def _abort_if_over_limits(self, entry: QueueEntry) -> None:
        """Abort a run that makes no progress or exceeds its limits. The error names the host of `entry`."""
        if self._dispatches - self._dispatches_before_instant > self._max_same_instant:
            rule = "same-instant-loop"
            detail = f"{self._max_same_instant} dispatches without the clock moving"
        elif self._dispatches == self._max_dispatches:
            rule = "dispatch-budget"
            detail = f"{self._max_dispatches} dispatches used up{self._queue_summary('max-dispatches')}"
        elif self._max_pending is not None and len(self._heap) + len(self._ticks) > self._max_pending:
            rule = "pending-budget"
            detail = f"over {self._max_pending} entries are queued{self._queue_summary('max-pending')}"
        else:
            return
        suspect = next((operand for operand in entry if isinstance(operand, PeerState)), self._hosts.current_peer)
        host_id = None if suspect is None else suspect.id
        raise EngineAbort(rule=rule, detail=detail, host_id=host_id, at_ns=self.now_ns)

    def _queue_summary(self, option: str) -> str:
        """Return the end of a budget error: the most common queued message, and how to raise the limit."""
        attribute = option.replace("-", "_")
        hint = f"; --{option} raises the limit, in a property `{attribute}`"
        waiting = Counter([(delivery.wire.tag, delivery.target.id) for delivery in deliveries(self._heap)])
        if not waiting:
            return hint
        (tag, host_id), count = max(waiting.items(), key=lambda item: (item[1], item[0]))
        return f", {count} {tag} messages to {host_id} are on their way. {_FLOOD_ADVICE}{hint}"

    # --- snapshots (§4.5) ------------------------------------------------------------------------------------------

    def _take_snapshots(self) -> None:
        """Record one snapshot of every peer that is not dead, in id order."""
        for peer in self._sorted_peers:
            if not peer.dead:
                self._hosts.current_peer = peer
                state = peer.host.snapshot()
                self._hosts.write(SnapshotRecord(self.now_ns, self._hosts.record_count, peer.id, peer.tag, state))
