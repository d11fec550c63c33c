"""Count the interesting situations that a training run reached, such as a rollback or an aborted step.

A sweep adds up these counters over its runs. A required counter that stays at zero means that the sweep
never tested that situation. The counters follow the effects in the trace rather than the injected faults,
because a fault can miss its target.

The records are defined in `events`. The hub is the job's coordinator, a view is its numbered list of
members, and the generation counts rollbacks. An attempt is (generation, view, step). Step n produces
state n + 1, and sets of samples are bit masks.
"""

import struct
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from simharness.simulator.checks.checker import recorded_mutation
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record, SnapshotRecord
from simharness.systems.training.checkers.common import JobRecord, handlers_of
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import mask, read_consumed

_BOTH: Final = ("ring", "ps")
_RING: Final = ("ring",)
_SERVER: Final = ("ps",)

REQUIRED: Final[Mapping[str, tuple[str, ...]]] = {
    "discriminating step": _BOTH,
    "uneven step": _BOTH,
    "epoch end": _BOTH,
    "orphan": _BOTH,
    "abort during scatter": _RING,
    "abort during gather": _RING,
    "death after READY or PUSH": _BOTH,
    "commit learnt from VIEW": _RING,
    "donor transfer": _RING,
    "transfer with donor death": _RING,
    "eviction by suspicion": _RING,
    "stale chunk refused": _RING,
    "stale push refused": _SERVER,
    "duplicate push refused": _SERVER,
    "old incarnation refused": _BOTH,
    "worker left in good order": _BOTH,
    "backup dropped": _SERVER,
    "backup starvation rule used": _SERVER,
    "pause": _BOTH,
    "wake from peer_pause": _BOTH,
    "compute deadline taken by a tick": _BOTH,
    "computation slowed": _BOTH,
    "clock shifted across a lease": _BOTH,
    "hub restart": _BOTH,
    "rollback": _BOTH,
    "rollback over an epoch end": _BOTH,
    "view of one member": _BOTH,
    "P < N": _RING,  # fewer parameters than members, so some chunks are empty
}
"""For each counter, the strategies whose sweeps must reach it."""

_HEADER: Final = struct.Struct("<IIIIHH")
"""A message header: generation, view, step, incarnation, sender and flags."""
_SCATTER: Final = 3
"""The value of `ring.Phase.SCATTER`."""
_LATE_STEPS: Final = 3
"""An apply counts as late if the job is this many steps ahead."""
_LEASE_TICKS: Final = 3
"""A lease that expires within this many ticks of a jump of the hub's clock is attributed to the jump."""


class _View(NamedTuple):
    generation: int
    view: int
    step: int
    members: dict[str, int]
    at_ns: int
    donor: str | None
    """The member that is expected to provide the state to those that lack it."""


class _Pause(NamedTuple):
    until_ns: int
    attempt: tuple[int, int, int]
    """The job's attempt when the pause began."""


class _ComputeTimes:
    """Infers from the time of a gradient whether a fault affected its computation."""

    def __init__(self, ns_per_sample: int) -> None:
        self._ns_per_sample = ns_per_sample
        self.began_ns: dict[str, int] = {}
        """When each worker last got a view or a state, which starts a computation."""
        self.slowdowns: dict[str, list[range]] = {}
        """The time spans of each worker's `peer_slow` faults."""
        self.wrong_clocks: set[str] = set()
        """The peers that have had a clock fault."""
        self.outages: dict[str, tuple[int, int]] = {}
        """When a worker died and when it came back with its memory. Kept until its next gradient."""

    def finish(self, worker: str, samples: int, at_ns: int, *, was_paused: bool) -> str | None:
        """Note the end of a computation, and return the counter that it raises, if any."""
        outage = self.outages.pop(worker, None)
        if worker in self.wrong_clocks:
            return None  # the expected duration is unknown
        began_ns = self.began_ns.get(worker, at_ns)
        due_ns = began_ns + samples * self._ns_per_sample
        slowdowns = self.slowdowns.get(worker, [])

        if outage is not None:
            died_ns, back_ns = outage
            lost_timer = began_ns <= died_ns <= due_ns <= back_ns < at_ns
            if lost_timer and not slowdowns:
                return "compute deadline taken by a tick"
            if died_ns >= began_ns:
                return None  # the outage could explain any delay

        is_late = samples > 0 and at_ns > due_ns
        if is_late and not was_paused and any(began_ns in span for span in slowdowns):
            return "computation slowed"
        return None


class Coverage:
    """The counters of one run. Pass each record to `add_record` in trace order, then read `counts`.

    `handlers_of` finds the `_on_...` methods by their names.
    """

    def __init__(self, facts: TrainingFacts) -> None:
        self.counts: Counter[str] = Counter()
        self._facts = facts
        self._hub = facts.hub
        self._handlers = handlers_of(self)
        self._backups: int = facts.config["backup_workers"]
        self._parameter_count = len(facts.problem.start)
        self._shards = facts.shards

        # Faults
        self._dead_since_ns: dict[str, int] = {}
        self._last_killed_ns: dict[str, int] = {}
        self._pauses: dict[str, list[_Pause]] = {}
        """Each peer's pauses, kept until the peer acts again after their end."""
        self._compute_times = _ComputeTimes(facts.config["compute_ns_per_sample"])
        self._hub_offset_ns = 0
        self._hub_jumped_ns: int | None = None
        """When the hub's clock jumped ahead by a lease or more. Cleared once the jump is counted."""

        # Views and messages
        self._view: _View | None = None
        self._hub_has_started = False
        self._last_commit_members: dict[str, int] = {}
        self._worker_states: dict[tuple[str, int], tuple[int, int]] = {}
        """By worker and incarnation, the generation and step of its state."""
        self._awaiting_state: dict[str, _View] = {}
        """For each member, the first view since which it has shown no sign of having the state."""
        self._phases: dict[tuple[int, int, int], int] = {}
        """By attempt, the furthest phase of the all-reduce in which a chunk was delivered."""
        self._last_delivery: dict[str, tuple[str, int]] = {}
        """The tag and time of the last message that each peer received."""

        # Steps and samples
        self._gradient_samples: dict[tuple[str, int, int], int] = {}
        """The samples of each gradient, by worker, incarnation and sequence number."""
        self._gradient_inputs: set[tuple[str, int, str, tuple[int, ...]]] = set()
        """The worker, incarnation, state digest and sample ids of every gradient so far."""
        self._generation = self._next_step = 0
        self._epoch_by_state = {0: 0}
        self._consumed_by_state = {0: 0}
        self._samples_by_step: dict[int, int] = {}
        self._undone_by_epoch: dict[int, int] = {}
        """The samples of the steps that were rolled back."""

    def add_record(self, record: EventRecord | MutationRecord) -> None:
        """Process one record."""
        kind = str(record.event["kind"])
        if kind in self._handlers:
            self._handlers[kind](record.virtual_time_ns, record.host_id, record.event, 0)
        if record.host_id and kind.startswith("Train"):
            self._count_wakeups(record.virtual_time_ns, record.host_id)

    # Faults are not counted. They are only remembered, to recognise their effects.

    def _on_mutation(self, record: JobRecord) -> None:
        at_ns = record.evidence.at_ns
        mutation = recorded_mutation(record.event)
        kind = mutation["kind"]
        peer = mutation.get("peer", "")
        if kind == "peer_kill":
            self._dead_since_ns[peer] = self._last_killed_ns[peer] = at_ns
        elif kind == "peer_resurrect" and peer in self._dead_since_ns:
            died_ns = self._dead_since_ns.pop(peer)
            if mutation.get("preserve_state"):
                self._compute_times.outages[peer] = died_ns, at_ns
        elif kind == "peer_pause":
            self._pauses.setdefault(peer, []).append(_Pause(at_ns + mutation["duration_ns"], self._current_attempt()))
        elif kind == "peer_slow":
            self._compute_times.slowdowns.setdefault(peer, []).append(range(at_ns, at_ns + mutation["duration_ns"]))
        elif kind in ("clock_drift", "clock_offset"):
            self._compute_times.wrong_clocks.add(peer)
            if kind == "clock_offset" and peer == self._hub:
                if mutation["offset_ns"] - self._hub_offset_ns >= self._facts.config["lease_ns"]:
                    self._hub_jumped_ns = at_ns
                self._hub_offset_ns = mutation["offset_ns"]

    def _current_attempt(self) -> tuple[int, int, int]:
        return (self._generation, 0 if self._view is None else self._view.view, self._next_step)

    def _count_wakeups(self, at_ns: int, host: str) -> None:
        """Count a process that acts after a pause during which the job continued. For the hub, every pause counts."""
        for pause in self._pauses.pop(host, ()):
            if at_ns < pause.until_ns:
                self._pauses.setdefault(host, []).append(pause)
            elif host == self._hub or pause.attempt != self._current_attempt():
                self.counts["wake from peer_pause"] += 1

    # Deliveries

    def _on_delivered(self, record: JobRecord) -> None:
        """Record how far a reduction has come."""
        tag: str = record.event["type_tag"]
        self._last_delivery[record.host] = tag, record.evidence.at_ns
        if tag == "VIEW":
            self._compute_times.began_ns[record.host] = record.evidence.at_ns
        elif tag == "CHUNK":
            head = bytes.fromhex(record.event["head"])
            if len(head) == _HEADER.size:
                generation, view, step, _, _, flags = _HEADER.unpack(head)
                attempt = generation, view, step
                phase = flags >> 8  # see `messages.round_flags`
                self._phases[attempt] = max(self._phases.get(attempt, 0), phase)

    def _triggering_tag(self, record: JobRecord) -> str | None:
        """Return the tag of the message that the record's host received at the same instant, if any."""
        if record.host not in self._last_delivery:
            return None
        tag, delivered_ns = self._last_delivery[record.host]
        return tag if delivered_ns == record.evidence.at_ns else None

    # Records of the hub

    def _on_view(self, record: JobRecord) -> None:
        event = record.event
        generation = record.generation
        step = record.step
        at_ns = record.evidence.at_ns
        view = event["view"]
        members = dict(event["members"])
        previous_view = self._view
        if previous_view is not None:
            # Chunks of this step in the previous view mean that its all-reduce was abandoned.
            phase = self._phases.get((generation, previous_view.view, step), 0)
            if phase:
                self.counts["abort during scatter" if phase == _SCATTER else "abort during gather"] += 1
        if event["reason"] == "start":
            if self._hub_has_started:
                self.counts["hub restart"] += 1
            self._hub_has_started = True
        if len(members) == 1:
            self.counts["view of one member"] += 1
        if event["reason"] == "left":
            self.counts["worker left in good order"] += 1
        if event["reason"] == "member_lost":
            self._count_clock_jump(at_ns)

        # Like the hub, take the first member that holds the state or has prepared the last commit.
        holders = [
            worker
            for worker, incarnation in members.items()
            if self._worker_states.get((worker, incarnation)) == (generation, step)
            or self._last_commit_members.get(worker) == incarnation
        ]
        self._view = _View(generation, view, step, members, at_ns, min(holders, default=None))
        for worker in members:
            self._awaiting_state.setdefault(worker, self._view)
        self._phases = {attempt: phase for attempt, phase in self._phases.items() if attempt[:2] == (generation, view)}

    def _count_clock_jump(self, at_ns: int) -> None:
        """Count the loss of members as the effect of a clock jump, if there has just been one."""
        tick_ns = self._facts.ticks_ns[self._hub]
        if self._hub_jumped_ns is not None and at_ns - self._hub_jumped_ns <= _LEASE_TICKS * tick_ns:
            self.counts["clock shifted across a lease"] += 1
            self._hub_jumped_ns = None

    def _on_pause(self, record: JobRecord) -> None:
        self.counts["pause"] += 1
        if record.event["why"] == "min_workers":
            self._count_clock_jump(record.evidence.at_ns)

    def _on_evict(self, record: JobRecord) -> None:
        if record.event["why"] == "suspected":
            self.counts["eviction by suspicion"] += 1

    def _on_reject(self, record: JobRecord) -> None:
        why = record.event["why"]
        tag = self._triggering_tag(record)
        if why == "old_incarnation":
            self.counts["old incarnation refused"] += 1
        elif why == "duplicate":
            self.counts["duplicate push refused"] += 1
        elif tag == "PUSH":
            self.counts["stale push refused"] += 1
        elif tag == "CHUNK":
            self.counts["stale chunk refused"] += 1

    def _on_commit(self, record: JobRecord) -> None:
        event = record.event
        step = record.step
        epoch = record.event["epoch"]
        counts = []
        ids = 0
        for worker, incarnation, seq, count in event["contributions"]:
            if worker in self._dead_since_ns:
                self.counts["death after READY or PUSH"] += 1
            counts.append(count)
            ids |= self._gradient_samples.get((worker, incarnation, seq), 0)
        nonzero_counts = [count for count in counts if count]
        if len(nonzero_counts) < len(counts):
            self.counts["empty contribution"] += 1
        if len({*nonzero_counts}) > 1:
            self.counts["uneven step"] += 1
        if epoch > self._epoch_by_state.get(step, epoch):
            self.counts["epoch end"] += 1
        members = {} if self._view is None else self._view.members
        if len(members) > self._parameter_count:
            self.counts["P < N"] += 1
        planned = self._members_with_samples(members, self._consumed_by_state.get(step, 0))
        if self._backups and len(nonzero_counts) < planned:
            self.counts["backup dropped"] += 1
        if planned <= self._backups:
            # All these workers could be dropped as stragglers, but the server must wait for one.
            self.counts["backup starvation rule used"] += 1
        if ids & self._undone_by_epoch.get(epoch, 0):
            self.counts["trained again"] += 1
        self._epoch_by_state[step + 1] = epoch
        self._samples_by_step[step] = ids
        self._generation = record.generation
        self._next_step = step + 1
        self._last_commit_members = dict(members)

    def _members_with_samples(self, members: Mapping[str, int], used: int) -> int:
        """Return how many members have samples in a step that starts with this set of consumed samples."""
        # If no member has samples left, the step begins a new epoch.
        if self._shards:
            with_samples = sum(1 for worker in members if self._shards[worker] & ~used)
            return with_samples if with_samples > 0 else len(members)
        remaining = self._facts.samples - used.bit_count()
        if remaining == 0:
            remaining = self._facts.samples
        return min(len(members), remaining)

    def _on_rollback(self, record: JobRecord) -> None:
        """Count a rollback, and keep the samples that it has undone."""
        step = record.step
        self.counts["rollback"] += 1
        if self._epoch_by_state.get(step, 0) < self._epoch_by_state.get(self._next_step, 0):
            self.counts["rollback over an epoch end"] += 1
        for undone in range(step, self._next_step):
            epoch = self._epoch_by_state[undone + 1]
            self._undone_by_epoch[epoch] = self._undone_by_epoch.get(epoch, 0) | self._samples_by_step.get(undone, 0)
        self._generation, self._next_step = record.place
        self._last_commit_members = {}

    # Records of the workers, and of the parameter server's replica

    def _on_gradient(self, record: JobRecord) -> None:
        event = record.event
        host = record.host
        at_ns = record.evidence.at_ns
        ids = tuple(event["ids"])
        incarnation = event["incarnation"]
        self._gradient_samples[host, incarnation, event["seq"]] = mask(ids)
        identity = host, incarnation, event["base"], ids
        if ids and identity in self._gradient_inputs:
            self.counts["gradient reused"] += 1
        self._gradient_inputs.add(identity)
        self._awaiting_state.pop(host, None)
        counter = self._compute_times.finish(host, len(ids), at_ns, was_paused=host in self._pauses)
        if counter is not None:
            self.counts[counter] += 1

    def _on_apply(self, record: JobRecord) -> None:
        self._consumed_by_state[record.step] = read_consumed(record.event) or 0
        if record.host == self._hub:
            return
        if self._triggering_tag(record) == "VIEW":
            self.counts["commit learnt from VIEW"] += 1
        if self._next_step - record.step >= _LATE_STEPS:
            self.counts["commit applied late"] += 1
        if record.generation < self._generation:
            self.counts["dead branch"] += 1
        self._remember_state(record)

    def _on_install(self, record: JobRecord) -> None:
        """Count a state that came from another worker."""
        source = record.event["from"]
        host = record.host
        if source != host:
            self.counts["donor transfer"] += 1
            if self._first_donor_died(host, source):
                self.counts["transfer with donor death"] += 1
        self._remember_state(record)

    def _first_donor_died(self, worker: str, source: str) -> bool:
        """Return whether a worker got its state from `source` after its original donor was killed."""
        view = self._awaiting_state.get(worker)
        if view is None or view.donor is None or view.donor == source:
            return False
        return view.donor in self._last_killed_ns and self._last_killed_ns[view.donor] >= view.at_ns

    def _remember_state(self, record: JobRecord) -> None:
        self._worker_states[record.host, record.event["incarnation"]] = record.place
        self._compute_times.began_ns[record.host] = record.evidence.at_ns
        self._awaiting_state.pop(record.host, None)

    def _on_adopt(self, record: JobRecord) -> None:
        """Count a worker that adopts parameters from before a rollback."""
        self._compute_times.began_ns[record.host] = record.evidence.at_ns
        if record.generation < self._generation:
            self.counts["dead branch"] += 1


def covered(facts: TrainingFacts, records: Sequence[Record]) -> Counter[str]:
    """Return a run's nonzero counters. Discriminating steps and orphans come from the checkers instead."""
    coverage = Coverage(facts)
    for record in records:
        if not isinstance(record, SnapshotRecord):
            coverage.add_record(record)
    return +coverage.counts


def missing(counts: Mapping[str, int], strategy: str) -> tuple[str, ...]:
    """Return the counters that a sweep of this strategy must reach, but which are zero."""
    return tuple([name for name, strategies in REQUIRED.items() if strategy in strategies and not counts.get(name)])
