"""Count the interesting situations that a training run reached, such as a rollback or an aborted step.

A sweep adds up these counters over its runs. A required counter that stays at zero means that the sweep
never tested that situation. The counters follow the effects in the trace rather than the injected faults,
because a fault can miss its target.

The records are defined in `events`. The hub is the job's coordinator, a view is its numbered list of
members, and the generation counts rollbacks. An attempt is (generation, view, step). Step n produces
state n + 1, and sets of samples are bit masks.

Each `_Tracker` owns the state for one group of counters, and no tracker reads another's state. All
of them may read `_JobPosition`, which is updated last, so they see the job as it was before the record.
To add a counter, increment it in a tracker, and list it in `REQUIRED` if every sweep must reach it.
"""

import struct
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from simharness.simulator.checks.checker import recorded_mutation
from simharness.simulator.engine.records import Record, SnapshotRecord
from simharness.systems.training.checkers.common import JobRecord, handlers_of
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import mask, read_consumed

if TYPE_CHECKING:
    from simharness.extension import Handler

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


class _Attempt(NamedTuple):
    generation: int
    view: int
    step: int


class _JobPosition:
    """The job's current attempt and members, according to the hub's records."""

    def __init__(self) -> None:
        self.attempt = _Attempt(generation=0, view=0, step=0)  # views are numbered from 1
        self.members: dict[str, int] = {}
        """The incarnation (start count) of each member."""

    def _on_view(self, record: JobRecord) -> None:
        self.attempt = self.attempt._replace(view=record.event["view"])
        self.members = dict(record.event["members"])

    def _on_commit(self, record: JobRecord) -> None:
        self.attempt = _Attempt(record.generation, self.attempt.view, record.step + 1)

    def _on_rollback(self, record: JobRecord) -> None:
        self.attempt = _Attempt(record.generation, self.attempt.view, record.step)


class _Tracker:
    """Counts a group of situations. A subclass creates its state in `_start`.

    `handlers_of` finds handlers by name: `_on_commit` gets each `TrainCommit` record, and so on.
    `_on_mutation` gets the injected faults, and `_on_delivered` gets the deliveries of messages.
    """

    def __init__(self, facts: TrainingFacts, job: _JobPosition) -> None:
        self.counts: Counter[str] = Counter()
        self._facts = facts
        self._hub = facts.hub
        self._job = job
        self._start()

    def _start(self) -> None:
        raise NotImplementedError


class _Pause(NamedTuple):
    until_ns: int
    attempt: _Attempt
    """The job's attempt when the pause began."""


class _Interruptions(_Tracker):
    """Counts the effects of pauses, slowdowns and crashes on a process's work."""

    def _start(self) -> None:
        self._dead_since_ns: dict[str, int] = {}
        self._pauses: dict[str, list[_Pause]] = {}
        """Each peer's pauses, kept until the peer acts again after their end."""
        self._began_ns: dict[str, int] = {}
        """When each worker last got a view or a state, which starts a computation."""
        self._slowdowns: dict[str, list[range]] = {}
        """The time spans of each worker's `peer_slow` faults."""
        self._wrong_clocks: set[str] = set()
        """The peers that have had a clock fault."""
        self._outages: dict[str, tuple[int, int]] = {}
        """When a worker died and when it came back with its memory. Kept until its next gradient."""

    def _on_mutation(self, record: JobRecord) -> None:
        at_ns = record.evidence.at_ns
        mutation = recorded_mutation(record.event)
        peer = mutation.get("peer", "")
        match mutation["kind"]:
            case "peer_kill":
                self._dead_since_ns[peer] = at_ns
            case "peer_resurrect" if peer in self._dead_since_ns:
                died_ns = self._dead_since_ns.pop(peer)
                if mutation.get("preserve_state"):
                    self._outages[peer] = died_ns, at_ns
            case "peer_pause":
                self._pauses.setdefault(peer, []).append(_Pause(at_ns + mutation["duration_ns"], self._job.attempt))
            case "peer_slow":
                self._slowdowns.setdefault(peer, []).append(range(at_ns, at_ns + mutation["duration_ns"]))
            case "clock_drift" | "clock_offset":
                self._wrong_clocks.add(peer)

    def _begin_computation(self, record: JobRecord) -> None:
        self._began_ns[record.host] = record.evidence.at_ns

    _on_apply = _on_install = _on_adopt = _begin_computation

    def _on_delivered(self, record: JobRecord) -> None:
        if record.event["type_tag"] == "VIEW":
            self._begin_computation(record)

    def _on_gradient(self, record: JobRecord) -> None:
        """Count a late gradient if only one kind of fault can explain the delay."""
        worker = record.host
        at_ns = record.evidence.at_ns
        samples = len(record.event["ids"])
        outage = self._outages.pop(worker, None)
        if worker in self._wrong_clocks:
            return  # the expected duration is unknown
        began_ns = self._began_ns.get(worker, at_ns)
        due_ns = began_ns + samples * self._facts.config["compute_ns_per_sample"]
        slowdowns = self._slowdowns.get(worker, [])

        if outage is not None:
            died_ns, back_ns = outage
            lost_timer = began_ns <= died_ns <= due_ns <= back_ns < at_ns
            if lost_timer and not slowdowns:
                self.counts["compute deadline taken by a tick"] += 1
            if died_ns >= began_ns:
                return  # the outage could explain any delay

        is_late = samples > 0 and at_ns > due_ns
        if is_late and worker not in self._pauses and any(began_ns in span for span in slowdowns):
            self.counts["computation slowed"] += 1

    def _on_commit(self, record: JobRecord) -> None:
        for worker, *_ in record.event["contributions"]:
            if worker in self._dead_since_ns:
                self.counts["death after READY or PUSH"] += 1

    def on_activity(self, at_ns: int, host: str) -> None:
        """Count a process that acts after a pause during which the job continued. For the hub, every pause counts."""
        for pause in self._pauses.pop(host, ()):
            if at_ns < pause.until_ns:
                self._pauses.setdefault(host, []).append(pause)
            elif host == self._hub or pause.attempt != self._job.attempt:
                self.counts["wake from peer_pause"] += 1


class _MembershipChanges(_Tracker):
    """Counts the reasons for which the hub changes its members or pauses the job."""

    def _start(self) -> None:
        self._hub_has_started = False
        self._hub_offset_ns = 0
        self._hub_jumped_ns: int | None = None
        """When the hub's clock jumped ahead by a lease or more. Cleared once the jump is counted."""

    def _on_mutation(self, record: JobRecord) -> None:
        mutation = recorded_mutation(record.event)
        if mutation["kind"] == "clock_offset" and mutation.get("peer") == self._hub:
            if mutation["offset_ns"] - self._hub_offset_ns >= self._facts.config["lease_ns"]:
                self._hub_jumped_ns = record.evidence.at_ns
            self._hub_offset_ns = mutation["offset_ns"]

    def _on_view(self, record: JobRecord) -> None:
        event = record.event
        if event["reason"] == "start":
            if self._hub_has_started:
                self.counts["hub restart"] += 1
            self._hub_has_started = True
        if len(event["members"]) == 1:
            self.counts["view of one member"] += 1
        if event["reason"] == "left":
            self.counts["worker left in good order"] += 1
        if event["reason"] == "member_lost":
            self._count_clock_jump(record.evidence.at_ns)

    def _on_pause(self, record: JobRecord) -> None:
        self.counts["pause"] += 1
        if record.event["why"] == "min_workers":
            self._count_clock_jump(record.evidence.at_ns)

    def _on_evict(self, record: JobRecord) -> None:
        if record.event["why"] == "suspected":
            self.counts["eviction by suspicion"] += 1

    def _count_clock_jump(self, at_ns: int) -> None:
        """Count the loss of members as the effect of a clock jump, if there has just been one."""
        tick_ns = self._facts.ticks_ns[self._hub]
        if self._hub_jumped_ns is not None and at_ns - self._hub_jumped_ns <= _LEASE_TICKS * tick_ns:
            self.counts["clock shifted across a lease"] += 1
            self._hub_jumped_ns = None


class _LateMessages(_Tracker):
    """Counts abandoned all-reduces, rejected messages, and workers that lag behind the hub."""

    def _start(self) -> None:
        self._phases: dict[_Attempt, int] = {}
        """By attempt, the furthest phase of the all-reduce in which a chunk was delivered."""
        self._last_delivery: dict[str, tuple[str, int]] = {}
        """The tag and time of the last message that each peer received, heartbeats aside."""

    def _on_delivered(self, record: JobRecord) -> None:
        tag: str = record.event["type_tag"]
        if tag != "HEARTBEAT":
            self._last_delivery[record.host] = tag, record.evidence.at_ns
        if tag == "CHUNK":
            head = bytes.fromhex(record.event["head"])
            if len(head) == _HEADER.size:
                generation, view, step, _, _, flags = _HEADER.unpack(head)
                attempt = _Attempt(generation, view, step)
                phase = flags >> 8  # see `messages.round_flags`
                self._phases[attempt] = max(self._phases.get(attempt, 0), phase)

    def _on_view(self, record: JobRecord) -> None:
        # Chunks of this step in the previous view mean that its all-reduce was abandoned.
        phase = self._phases.get(_Attempt(record.generation, self._job.attempt.view, record.step))
        if phase and self._job.members:
            self.counts["abort during scatter" if phase == _SCATTER else "abort during gather"] += 1
        new_view = record.generation, record.event["view"]
        self._phases = {
            attempt: phase for attempt, phase in self._phases.items() if (attempt.generation, attempt.view) == new_view
        }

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

    def _on_apply(self, record: JobRecord) -> None:
        if record.host == self._hub:
            return
        if self._triggering_tag(record) == "VIEW":
            self.counts["commit learnt from VIEW"] += 1
        if self._job.attempt.step - record.step >= _LATE_STEPS:
            self.counts["commit applied late"] += 1
        if record.generation < self._job.attempt.generation:
            self.counts["dead branch"] += 1

    def _on_adopt(self, record: JobRecord) -> None:
        """Count a worker that adopts parameters from before a rollback."""
        if record.generation < self._job.attempt.generation:
            self.counts["dead branch"] += 1

    def _triggering_tag(self, record: JobRecord) -> str | None:
        """Return the tag of the message that the record's host received at the same instant, if any."""
        if record.host not in self._last_delivery:
            return None
        tag, delivered_ns = self._last_delivery[record.host]
        return tag if delivered_ns == record.evidence.at_ns else None


class _ExpectedTransfer(NamedTuple):
    donor: str | None
    since_ns: int


class _StateTransfers(_Tracker):
    """Counts the states that ring workers fetch from another member, the donor."""

    def _start(self) -> None:
        self._last_killed_ns: dict[str, int] = {}
        self._last_commit_members: dict[str, int] = {}
        self._worker_states: dict[tuple[str, int], tuple[int, int]] = {}
        """By worker and incarnation, the generation and step of its state."""
        self._awaiting_state: dict[str, _ExpectedTransfer] = {}
        """Each member's first donor, kept until the member shows that it has the state."""

    def _on_mutation(self, record: JobRecord) -> None:
        mutation = recorded_mutation(record.event)
        if mutation["kind"] == "peer_kill":
            self._last_killed_ns[mutation["peer"]] = record.evidence.at_ns

    def _on_view(self, record: JobRecord) -> None:
        members = dict(record.event["members"])
        # Like the hub, take the first member that holds the state or has prepared the last commit.
        holders = [
            worker
            for worker, incarnation in members.items()
            if self._worker_states.get((worker, incarnation)) == record.place
            or self._last_commit_members.get(worker) == incarnation
        ]
        expected = _ExpectedTransfer(donor=min(holders, default=None), since_ns=record.evidence.at_ns)
        for worker in members:
            self._awaiting_state.setdefault(worker, expected)

    def _on_commit(self, _record: JobRecord) -> None:
        self._last_commit_members = self._job.members

    def _on_rollback(self, _record: JobRecord) -> None:
        self._last_commit_members = {}

    def _on_gradient(self, record: JobRecord) -> None:
        self._awaiting_state.pop(record.host, None)

    def _on_apply(self, record: JobRecord) -> None:
        if record.host != self._hub:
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
        expected = self._awaiting_state.get(worker)
        if expected is None or expected.donor is None or expected.donor == source:
            return False
        return expected.donor in self._last_killed_ns and self._last_killed_ns[expected.donor] >= expected.since_ns

    def _remember_state(self, record: JobRecord) -> None:
        self._worker_states[record.host, record.event["incarnation"]] = record.place
        self._awaiting_state.pop(record.host, None)


class _StepShapes(_Tracker):
    """Counts the steps whose work is divided unusually among the members."""

    def _start(self) -> None:
        self._backups: int = self._facts.config["backup_workers"]
        """How many stragglers a parameter server may leave out of a step."""
        self._parameter_count = len(self._facts.problem.start)
        self._shards = self._facts.shards
        self._consumed_by_state = {0: 0}

    def _on_apply(self, record: JobRecord) -> None:
        self._consumed_by_state[record.step] = read_consumed(record.event) or 0

    def _on_commit(self, record: JobRecord) -> None:
        members = self._job.members
        counts = [samples for *_, samples in record.event["contributions"]]
        nonzero_counts = [count for count in counts if count]
        if len(nonzero_counts) < len(counts):
            self.counts["empty contribution"] += 1
        if len({*nonzero_counts}) > 1:
            self.counts["uneven step"] += 1
        if len(members) > self._parameter_count:
            self.counts["P < N"] += 1
        planned = self._members_with_samples(members, self._consumed_by_state.get(record.step, 0))
        if self._backups and len(nonzero_counts) < planned:
            self.counts["backup dropped"] += 1
        if planned <= self._backups:
            # All these workers could be dropped as stragglers, but the server must wait for one.
            self.counts["backup starvation rule used"] += 1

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


class _RepeatedWork(_Tracker):
    """Counts epoch ends, rollbacks, and samples that are processed again."""

    def _start(self) -> None:
        self._gradient_samples: dict[tuple[str, int, int], int] = {}
        """The samples of each gradient, by worker, incarnation and sequence number."""
        self._gradient_inputs: set[tuple[str, int, str, tuple[int, ...]]] = set()
        """The worker, incarnation, state digest and sample ids of every gradient so far."""
        self._epoch_by_state = {0: 0}
        self._samples_by_step: dict[int, int] = {}
        self._undone_by_epoch: dict[int, int] = {}
        """The samples of the steps that were rolled back."""

    def _on_gradient(self, record: JobRecord) -> None:
        event = record.event
        host = record.host
        ids = tuple(event["ids"])
        incarnation = event["incarnation"]
        self._gradient_samples[host, incarnation, event["seq"]] = mask(ids)
        identity = host, incarnation, event["base"], ids
        if ids and identity in self._gradient_inputs:
            self.counts["gradient reused"] += 1
        self._gradient_inputs.add(identity)

    def _on_commit(self, record: JobRecord) -> None:
        step = record.step
        epoch = record.event["epoch"]
        ids = 0
        for worker, incarnation, seq, _ in record.event["contributions"]:
            ids |= self._gradient_samples.get((worker, incarnation, seq), 0)
        if epoch > self._epoch_by_state.get(step, epoch):
            self.counts["epoch end"] += 1
        if ids & self._undone_by_epoch.get(epoch, 0):
            self.counts["trained again"] += 1
        self._epoch_by_state[step + 1] = epoch
        self._samples_by_step[step] = ids

    def _on_rollback(self, record: JobRecord) -> None:
        """Count a rollback, and keep the samples that it has undone."""
        step = record.step
        self.counts["rollback"] += 1
        if self._epoch_by_state.get(step, 0) < self._epoch_by_state.get(self._job.attempt.step, 0):
            self.counts["rollback over an epoch end"] += 1
        for undone in range(step, self._job.attempt.step):
            epoch = self._epoch_by_state[undone + 1]
            self._undone_by_epoch[epoch] = self._undone_by_epoch.get(epoch, 0) | self._samples_by_step.get(undone, 0)


def covered(facts: TrainingFacts, records: Sequence[Record]) -> Counter[str]:
    """Return a run's nonzero counters. Discriminating steps and orphans come from the checkers instead."""
    job = _JobPosition()
    interruptions = _Interruptions(facts, job)
    trackers = [
        interruptions,
        _MembershipChanges(facts, job),
        _LateMessages(facts, job),
        _StateTransfers(facts, job),
        _StepShapes(facts, job),
        _RepeatedWork(facts, job),
    ]
    handlers: dict[str, list[Handler]] = {}
    for reader in (*trackers, job):
        for kind, handler in handlers_of(reader).items():
            handlers.setdefault(kind, []).append(handler)

    for index, record in enumerate(records):
        if isinstance(record, SnapshotRecord):
            continue
        kind = str(record.event["kind"])
        for handler in handlers.get(kind, ()):
            handler(record.virtual_time_ns, record.host_id, record.event, index)
        if record.host_id and kind.startswith("Train"):
            interruptions.on_activity(record.virtual_time_ns, record.host_id)
    return sum((tracker.counts for tracker in trackers), Counter[str]())


def missing(counts: Mapping[str, int], strategy: str) -> tuple[str, ...]:
    """Return the counters that a sweep of this strategy must reach, but which are zero."""
    return tuple([name for name, strategies in REQUIRED.items() if strategy in strategies and not counts.get(name)])
