"""The checkers that every sample is used once per epoch, and counts as much as any other.

Both follow the job's trace records. A commit lists its contributions, which are the workers' gradients,
and each gradient's record lists its samples. Sets of samples are bit masks, with bit i for sample i.

With the data policy `own`, each worker has a fixed shard. If a worker is not among the members (the
view) when an epoch ends, its unused samples are skipped, and are called orphans. With `reshard`, the
members share all samples. The lineage is the chain of committed steps that no rollback has undone.

`TrainingChecker` passes each `TrainCommit` record to `_on_commit`, and so on, in trace order. For step n,
the workers' gradients come first, then the commit, and then each replica's apply, which reports state
n + 1. A *place* is (generation, number), where the generation counts rollbacks. An apply's
`producing_step` is the place of its commit. `fail` keeps the first violation and returns normally.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from simharness.extension import Checker, EvidenceRef, Payload, int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Gradients,
    Lineage,
    Place,
    RecordedContribution,
    ids_in_mask,
    mask,
    read_consumed,
    read_contributions,
    read_members,
)

_MAX_SAMPLES_SHOWN: Final = 8


class SamplesChecker(TrainingChecker):
    """The bookkeeping that both checkers need: views, gradients and shards."""

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._views: dict[tuple[int, int], dict[str, int]] = {}
        """The members of each view, by generation and view number."""
        self._gradients = Gradients(facts.samples)
        self._all_samples = (1 << facts.samples) - 1
        self._shards = facts.shards
        """Each worker's samples. Empty with `reshard`."""

    def _on_view(self, record: JobRecord) -> None:
        self._views[record.generation, int_field(record.event, "view")] = read_members(record.event)

    def _on_gradient(self, record: JobRecord) -> None:
        self._gradients.add(record.host, record.event, record.evidence)

    def _members_of(self, event: Payload) -> dict[str, int]:
        """Return the members of a commit's view."""
        return self._views.get((int_field(event, "generation"), int_field(event, "view")), {})


class _Step(NamedTuple):
    """A committed step, with the data that is needed to undo it."""

    step: int
    epoch_before: int
    consumed_before: int | None
    sample_mask: int
    orphans: int
    """The samples that the previous epoch skipped, if this step began a new epoch."""
    evidence: EvidenceRef


class TrainSampleAccountingChecker(SamplesChecker):
    """The checker of `train_sample_accounting`: every sample is used exactly once per epoch.

    It keeps its own set of consumed samples, and checks that:

    - no sample contributes to two steps of an epoch;
    - the `consumed` field of each applied state equals that set;
    - an epoch ends only when the members have no samples left;
    - epochs advance by one.

    `TrainWeightsChecker` looks for repeats within a single step.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage: list[_Step] = []
        self._epoch = 0
        self._consumed: int | None = 0
        """The samples used in this epoch. None after a step with unknown samples, until an apply shows them."""
        self._consumed_after: dict[Place, int | None] = {}
        """The value of `_consumed` after each committed step."""
        self._committed_samples = self._undone_samples = 0

    @property
    def orphans(self) -> dict[int, tuple[int, ...]]:
        """Samples that did not contribute in a closed epoch, by epoch."""
        return {step.epoch_before: ids_in_mask(step.orphans) for step in self._lineage if step.orphans}

    def _on_commit(self, record: JobRecord) -> None:
        self._commits += 1
        step = record.step
        # A step that is committed again replaces the earlier commit. `train_step_order` reports that.
        self._undo_steps_from(step)
        batches = [self._gradients.samples_of(contribution) for contribution in read_contributions(record.event)]
        sample_mask = 0
        for ids in batches:
            sample_mask |= mask(ids or ())

        epoch_before = self._epoch
        consumed_before = self._consumed
        orphans = self._advance_epoch(record)
        self._lineage.append(_Step(step, epoch_before, consumed_before, sample_mask, orphans, record.evidence))
        self._committed_samples += sample_mask.bit_count()
        if self._consumed is not None:
            if self._consumed & sample_mask:
                self._report_reuse(record, self._consumed & sample_mask)
            self._consumed |= sample_mask
        if None in batches:  # a gradient has no record, or names an invalid sample
            self._consumed = None
        self._consumed_after[record.place] = self._consumed

    def _advance_epoch(self, record: JobRecord) -> int:
        """Enter the epoch of a commit. Return the orphans of the epoch that this closes, if any."""
        epoch = int_field(record.event, "epoch")
        if epoch == self._epoch:
            return 0
        if epoch != self._epoch + 1:
            self.fail(f"step {record.step}: epoch {epoch} after epoch {self._epoch}", record.evidence)
            return 0
        orphans = 0 if self._consumed is None else self._close_epoch(record, self._consumed)
        self._epoch = epoch
        self._consumed = 0
        return orphans

    def _on_apply(self, record: JobRecord) -> None:
        recorded = read_consumed(record.event)
        step = record.step - 1
        if recorded is None or record.producing_step not in self._consumed_after:
            return
        expected = self._consumed_after[record.producing_step]
        if expected is None:
            # The step's samples were unknown, so trust the applied state.
            self._consumed_after[record.producing_step] = recorded
            if self._lineage[-1].step == step:
                self._consumed = recorded
        elif recorded != expected:
            extra = _describe_samples(ids_in_mask(recorded & ~expected))
            missing = _describe_samples(ids_in_mask(expected & ~recorded))
            note = f"step {step}, {record.host}: consumed holds {extra} that did not contribute, lacks {missing}"
            self.fail(note, record.evidence)

    def _on_rollback(self, record: JobRecord) -> None:
        self._undo_steps_from(record.step)

    def summary(self) -> tuple[bool, str]:
        """Compare the totals at the end of the run."""
        on_lineage = sum([step.sample_mask.bit_count() for step in self._lineage])
        orphans = self.orphans
        note = f"{self._committed_samples} samples = {on_lineage} on the lineage + {self._undone_samples} undone, "
        note += f"{self._epoch} epochs closed, {sum(map(len, orphans.values()))} orphans in {len(orphans)}"
        return self._committed_samples == on_lineage + self._undone_samples, note

    def _undo_steps_from(self, step: int) -> None:
        """Undo every step from `step` on."""
        while self._lineage and self._lineage[-1].step >= step:
            last = self._lineage.pop()
            self._epoch = last.epoch_before
            self._consumed = last.consumed_before
            self._undone_samples += last.sample_mask.bit_count()

    def _close_epoch(self, record: JobRecord, used: int) -> int:
        """Check that the members have used all their samples, and return the epoch's orphans."""
        required = self._all_samples
        if self._shards:
            required = 0
            for worker in self._members_of(record.event):
                required |= self._shards.get(worker, 0)
        if required & ~used:
            unused = _describe_samples(ids_in_mask(required & ~used))
            self.fail(
                f"step {record.step}: epoch {self._epoch} closes without {unused} of its members", record.evidence
            )
        return self._all_samples & ~used

    def _report_reuse(self, record: JobRecord, sample_mask: int) -> None:
        earlier_use = next((step for step in reversed(self._lineage[:-1]) if step.sample_mask & sample_mask), None)
        note = f"step {record.step}: {_describe_samples(ids_in_mask(sample_mask))} contributed in this epoch before"
        if earlier_use is None:
            self.fail(note, record.evidence)
        else:
            self.fail(note, earlier_use.evidence, record.evidence)


def orphans_in(checkers: Sequence[Checker]) -> int:
    """Return the number of orphans in a run, or 0 if `train_sample_accounting` was not checked."""
    accounts = [checker for checker in checkers if isinstance(checker, TrainSampleAccountingChecker)]
    return sum(len(samples) for account in accounts for samples in account.orphans.values())


def _describe_samples(samples: tuple[int, ...]) -> str:
    if not samples:
        return "no sample"
    shown = ", ".join(map(str, samples[:_MAX_SAMPLES_SHOWN]))
    if len(samples) > _MAX_SAMPLES_SHOWN:
        shown += ", ..."
    return f"samples {shown}"


class _Cursor(NamedTuple):
    """How far a state has come through the data."""

    epoch: int
    consumed: int


class TrainWeightsChecker(SamplesChecker):
    """The checker of `train_weights`: the sample counts by which gradients are weighted are correct.

    In each commit:

    - a contribution's count is the number of its samples, which are distinct;
    - a contribution is empty only if its worker had no samples left;
    - no worker or sample appears in two contributions;
    - the step's count is positive and is the sum of these counts, so the weights add up to one.

    The recorded `consumed` sets are trusted here, since `train_sample_accounting` checks them.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage = Lineage()
        self._epochs: dict[Place, int] = {}
        self._cursors: dict[Place, _Cursor] = {(0, 0): _Cursor(epoch=0, consumed=0)}
        """Epoch and consumed samples of each state, by the generation and step that made it."""
        self._contribution_count = 0

    def _on_commit(self, record: JobRecord) -> None:
        self._commits += 1
        self._check_counts(record)
        self._lineage.commit(record.place)
        self._epochs[record.place] = int_field(record.event, "epoch")

    def _on_apply(self, record: JobRecord) -> None:
        used = read_consumed(record.event)
        epoch = self._epochs.get(record.producing_step)
        if used is not None and epoch is not None:
            self._cursors.setdefault(record.place, _Cursor(epoch, used))

    def _on_rollback(self, record: JobRecord) -> None:
        place = self._lineage.rollback(record.place)
        if place in self._cursors:
            self._cursors[record.place] = self._cursors[place]

    def summary(self) -> tuple[bool, str]:
        """Summarise how many contributions were checked."""
        return True, f"{self._contribution_count} contributions in {self._commits} steps"

    def _check_counts(self, record: JobRecord) -> None:
        event = record.event
        step = record.step
        total = 0
        seen_samples = 0
        seen_workers: set[str] = set()
        for contribution in read_contributions(event):
            self._contribution_count += 1
            subject = f"step {step}, {contribution.worker}"
            total += contribution.samples
            if contribution.worker in seen_workers:
                self.fail(f"{subject}: contributes twice", record.evidence)
            seen_workers.add(contribution.worker)
            ids = self._gradients.samples_of(contribution)
            if ids is None:
                continue
            sample_mask = mask(ids)
            distinct = sample_mask.bit_count()
            if contribution.samples != len(ids) or contribution.samples != distinct:
                note = f"{subject}: counts {contribution.samples} for {len(ids)} samples, {distinct} of them distinct"
                self.fail(note, record.evidence)
            if sample_mask & seen_samples:
                self.fail(f"{subject}: shares samples with another contribution", record.evidence)
            seen_samples |= sample_mask
            if not ids and not self._may_be_empty(event, contribution):
                self.fail(f"{subject}: contributes nothing, though its plan was not empty", record.evidence)
        count = int_field(event, "count")
        if count != total or count <= 0:
            self.fail(f"step {step}: counts {count}, its contributions {total}", record.evidence)

    def _may_be_empty(self, event: Payload, contribution: RecordedContribution) -> bool:
        """Return whether the worker may have had no samples to train on in this commit's step."""
        place = self._lineage.place_of(int_field(event, "step"))
        cursor = None if place is None else self._cursors.get(place)
        if cursor is None:
            return True  # the previous state is not on record
        epoch, used = cursor
        if int_field(event, "epoch") != epoch:
            used = 0  # the step begins a new epoch
        unused = self._all_samples & ~used
        if self._shards:
            return unused & self._shards.get(contribution.worker, 0) == 0
        # With `reshard`, the last samples of an epoch may be too few for all members.
        return unused.bit_count() < len(self._members_of(event))
