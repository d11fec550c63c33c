"""The checkers of `train_step_order` and `train_progress`.

Both follow the trace records of a training job. The coordinator (the hub) commits step n, and each
replica then applies it to state n to get state n + 1. A replica can also install a state that it has
fetched or restored. A rollback returns the job to an earlier state and begins a new generation. The
lineage is the chain of commits that no rollback has undone.

Progress is checked separately, because a job that does nothing violates no safety rule.

A *place* is (generation, number). A commit's place names a step, while all other records name a state.
For example, after steps 0 to 6 the lineage ends at state (0, 7). A rollback to state 5 gives that state
the place (1, 5), and the next commit must be step (1, 5).

`TrainingChecker` passes each `TrainCommit` record to `_on_commit`, and so on. Its `fail` keeps the first
violation and returns normally.
"""

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, Subscription, int_field, recorded_mutation, whole_stream
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.hub_connectivity import HubConnectivity
from simharness.systems.training.checkers.job_facts import TrainingFacts, job_of
from simharness.systems.training.checkers.record_fields import Lineage, Place, read_digests, read_string

_INITIAL_STATE: Final[Place] = (0, 0)


class _HeldState(msgspec.Struct, gc=False):
    """A state that a process has reported holding, in memory or on disk."""

    generation: int
    step: int
    digest: str
    evidence: EvidenceRef


class _StateHistory(Lineage):
    """The lineage, with all digests reported for each state. Another checker requires them to agree."""

    def __init__(self) -> None:
        super().__init__()
        self._digests: dict[Place, tuple[str, ...]] = {}

    def digests_at(self, place: Place) -> tuple[str, ...]:
        return self._digests.get(place, ())

    def digests_on_lineage(self, step: int) -> tuple[str, ...]:
        place = self.place_of(step)
        return () if place is None else self.digests_at(place)

    def add_digest(self, place: Place, digest: str) -> None:
        if digest not in self.digests_at(place):
            self._digests[place] = (*self.digests_at(place), digest)

    def begin_generation(self, place: Place, digest: str) -> None:
        """Roll back to a state, which keeps its digests at its new place."""
        old_place = self.rollback(place)
        self._digests[place] = () if old_place is None else self.digests_at(old_place)
        self.add_digest(place, digest)


class _Violation(NamedTuple):
    note: str
    evidence: list[EvidenceRef]


class _RollbackTargets:
    """Tracks the states that peers hold, to decide whether a rollback went further back than necessary.

    Judge a rollback before applying it to `history`.
    """

    def __init__(self, facts: TrainingFacts, history: _StateHistory) -> None:
        self._facts = facts
        self._history = history
        self._connectivity = HubConnectivity(facts)
        self._memory_history: dict[str, list[_HeldState]] = {}
        """The states that each peer has held since it last lost its memory, oldest first."""
        self._checkpoints: dict[str, list[_HeldState]] = {}
        """Each peer's checkpoints, oldest first."""

    def add_memory_state(self, peer: str, state: _HeldState) -> None:
        self._memory_history.setdefault(peer, []).append(state)

    def add_checkpoint(self, peer: str, state: _HeldState) -> None:
        self._checkpoints.setdefault(peer, []).append(state)

    def follow_fault(self, record: JobRecord) -> None:
        restarted_peer = self._connectivity.follow(record.evidence.at_ns, recorded_mutation(record.event))
        if restarted_peer is not None:
            self._memory_history.pop(restarted_peer, None)

    def follow_heartbeat(self, record: JobRecord) -> None:
        if record.host == self._facts.hub:
            worker = read_string(record.event, "from")
            self._connectivity.add_heartbeat(worker, int_field(record.event, "sent_at_ns"), record.evidence.at_ns)

    def judge_server_rollback(self, record: JobRecord) -> Iterator[_Violation]:
        """Yield a violation unless the server returns to its newest checkpoint, or to state 0 if it has none."""
        expected_step = 0
        references = [record.evidence]
        if record.host in self._checkpoints:
            newest = self._checkpoints[record.host][-1]
            expected_step = newest.step
            references.insert(0, newest.evidence)
        if record.step != expected_step:
            rollback = f"generation {record.generation} begins with state {record.step}"
            yield _Violation(f"{rollback}; the newest checkpoint is of state {expected_step}", references)

    def judge_ring_rollback(self, record: JobRecord) -> Iterator[_Violation]:
        """Yield a violation if the hub must have known of a later state than the one it rolled back to."""
        step = record.step
        for worker in self._facts.workers:
            before_ns = self._connectivity.known_before_ns(worker, record.evidence.at_ns)
            if before_ns is None:
                continue
            for verb, histories in (("holds", self._memory_history), ("has on disk", self._checkpoints)):
                history = histories.get(worker, [])
                if self._had_later_state_since(history, step, before_ns):
                    newest = history[-1]
                    note = f"rolled back to state {step}, though {worker} {verb} state {newest.step} and was heard"
                    yield _Violation(note, [newest.evidence, record.evidence])

    def _had_later_state_since(self, history: list[_HeldState], step: int, since_ns: int) -> bool:
        """Return whether a worker had a usable state after `step` at `since_ns`, and still has one."""
        count_by_then = bisect_right(history, since_ns, key=lambda state: state.evidence.at_ns)
        if count_by_then == 0:
            return False
        return self._is_better_target(history[count_by_then - 1], step) and self._is_better_target(history[-1], step)

    def _is_better_target(self, held: _HeldState, step: int) -> bool:
        """Return whether a state is later than `step`, and the hub could have continued from it."""
        if held.step == self._history.end and held.generation != self._history.generation:
            return False  # the hub learns the digest of the newest commit's state only with the next commit
        return held.step > step and held.digest in self._history.digests_on_lineage(held.step)


class TrainStepOrderChecker(TrainingChecker):
    """Checks that steps happen in order, and that no rollback loses steps needlessly.

    - The commits of a generation are consecutive, and each starts from the result of the previous one.
    - A replica applies a step only after its commit, and only to the state that it holds.
    - A replica may install any committed state of the generation.
    - A rollback returns to a state of the lineage. For a parameter server, that must be its newest
      checkpoint. In a ring, no worker that the hub must have heard may hold a later usable state.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._history = _StateHistory()
        self._generation_ends: dict[int, int] = {0: 0}
        """The number of the newest state in each generation."""
        self._committed: dict[Place, EvidenceRef] = {}
        self._replicas: dict[tuple[str, int], _HeldState] = {}
        """The current state of each process, by peer and incarnation (start count)."""
        self._targets = _RollbackTargets(facts, self._history)
        self._rollbacks = self._applies = 0
        start = facts.start
        if start is not None:
            self._history.add_digest(_INITIAL_STATE, start.whole)

    def _on_commit(self, record: JobRecord) -> None:
        self._commits += 1
        generation = record.generation
        step = record.step
        lineage = self._history
        if generation != lineage.generation:
            note = f"step {step} is committed in generation {generation}, not in {lineage.generation}"
            self.fail(note, record.evidence)
        elif step != lineage.end:
            self.fail(f"step {step} is committed where step {lineage.end} is due", record.evidence)
        else:
            self._check_base(record)
        lineage.commit(record.place)
        self._generation_ends[generation] = step + 1
        self._committed[record.place] = record.evidence

    def _check_base(self, record: JobRecord) -> None:
        """Check that a commit starts from the newest state of the lineage."""
        step = record.step
        base = read_string(record.event, "base")
        known_digests = self._history.digests_on_lineage(step)
        if known_digests:
            if base not in known_digests:
                self.fail(f"step {step} is committed on another state than the step before has left", record.evidence)
        elif step == 0:
            # The model has no reference to compute the initial state, so trust the first commit.
            self._history.add_digest(_INITIAL_STATE, base)
        else:
            self.fail(f"step {step} is committed on a state that nobody holds", record.evidence)

    def _on_apply(self, record: JobRecord) -> None:
        self._applies += 1
        evidence = record.evidence
        step = record.step - 1
        before = read_digests(record.event, "pre")
        after = read_digests(record.event, "post")
        held = self._replicas.get((record.host, int_field(record.event, "incarnation")))
        subject = f"step {step} of generation {record.generation}, {record.host}"
        if before is None or after is None:
            self.fail(f"{subject}: an apply without digests", evidence)
            return
        if record.producing_step not in self._committed:
            self.fail(f"{subject}: applied without a commit", evidence)
        elif held is None:
            # The process has not reported a state yet, so compare with what is known from others.
            known_digests = self._history.digests_at(record.producing_step)
            if known_digests and before.whole not in known_digests:
                self.fail(f"{subject}: applied to another state {step} than anybody holds", evidence)
        elif held.step != step:
            self.fail(f"{subject}: applied to state {held.step}", held.evidence, evidence)
        elif held.digest != before.whole:
            self.fail(f"{subject}: applied to another state {held.step} than it holds", held.evidence, evidence)
        self._remember_state(record, after.whole)

    def _on_install(self, record: JobRecord) -> None:
        digests = read_digests(record.event, "digests")
        if self._check_committed(record, "installs") and digests is not None:
            self._remember_state(record, digests.whole)

    def _on_adopt(self, record: JobRecord) -> None:
        self._check_committed(record, "adopts")

    def _on_checkpoint(self, record: JobRecord) -> None:
        saved = _HeldState(record.generation, record.step, read_string(record.event, "digest"), record.evidence)
        self._targets.add_checkpoint(record.host, saved)

    def _on_rollback(self, record: JobRecord) -> None:
        self._rollbacks += 1
        generation = record.generation
        step = record.step
        lineage = self._history
        if generation <= lineage.generation:
            self.fail(f"generation {generation} begins after generation {lineage.generation}", record.evidence)
        elif lineage.place_of(step) is None:
            note = f"generation {generation} begins with state {step}, past the end of the lineage"
            self.fail(note, record.evidence)
        elif self._facts.ring:
            self._check_ring_rollback(record)
        else:
            self._check_server_rollback(record)

        self._history.begin_generation(record.place, read_string(record.event, "digest"))
        self._generation_ends[generation] = step

    def _check_ring_rollback(self, record: JobRecord) -> None:
        for violation in self._targets.judge_ring_rollback(record):
            self.fail(violation.note, *violation.evidence)

    def _check_server_rollback(self, record: JobRecord) -> None:
        for violation in self._targets.judge_server_rollback(record):
            self.fail(violation.note, *violation.evidence)

    def _on_mutation(self, record: JobRecord) -> None:
        self._targets.follow_fault(record)

    def _on_delivered(self, record: JobRecord) -> None:
        if record.event.get("type_tag") == "HEARTBEAT":
            self._targets.follow_heartbeat(record)

    def summary(self) -> tuple[bool, str]:
        """Summarise what was seen."""
        return True, f"{self._commits} commits, {self._applies} applies, {self._rollbacks} rollbacks"

    def _remember_state(self, record: JobRecord, digest: str) -> None:
        held = _HeldState(record.generation, record.step, digest, record.evidence)
        self._replicas[record.host, int_field(record.event, "incarnation")] = held
        self._targets.add_memory_state(record.host, held)
        self._history.add_digest(record.place, digest)

    def _check_committed(self, record: JobRecord, verb: str) -> bool:
        """Fail if the record's state was never committed in its generation. Return whether it was."""
        is_committed = record.step <= self._generation_ends.get(record.generation, -1)
        if not is_committed:
            note = (
                f"{record.host} {verb} state {record.step} of generation {record.generation}, which was never committed"
            )
            self.fail(note, record.evidence)
        return is_committed


class TrainProgressChecker(Checker):
    """Checks that at least `min_steps` steps are committed in (after_ns, after_ns + within_ns].

    A job that commits its last step before the end of the window passes too.
    """

    def __init__(self, scenario: Scenario, after_ns: int, within_ns: int, min_steps: int) -> None:
        super().__init__()
        self._after_ns = after_ns
        self._end_ns = after_ns + within_ns
        self._missing_steps = min_steps
        facts = job_of(scenario)
        self._total_steps: int = 0 if facts is None else facts.config["steps"]
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to commits."""
        return (Subscription("TrainCommit", "", "", self._on_commit),)

    def _on_commit(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        del host
        if self.outcome is not None or at_ns > self._end_ns:
            return
        if at_ns > self._after_ns:
            self._missing_steps -= 1
        if self._missing_steps <= 0 or int_field(event, "step") + 1 == self._total_steps:
            self.conclude("Pass", EvidenceRef(at_ns, "", key))

    def on_passed(self, at_ns: int) -> None:
        """Fail, because the end of the window has passed without enough commits."""
        self.note = f"{self._missing_steps} steps short"
        self.conclude("Fail", whole_stream(at_ns))
