"""The two invariants about samples: each is used once in an epoch, and weighs as much as any other (training design, 13)."""

from collections.abc import Sequence
from typing import NamedTuple

from simharness.extension import Checker, EvidenceRef, Payload, int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Gradients,
    Lineage,
    Place,
    RecordedContribution,
    consumed,
    contributions,
    listed,
    mask,
    members,
)


class SamplesChecker(TrainingChecker):
    """Tracks views, the samples of each gradient and, in `own`, the owner of each sample."""

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._views: dict[Place, dict[str, int]] = {}
        self._gradients = Gradients(facts.samples)
        self._every = (1 << facts.samples) - 1
        self._shards = facts.shards

    def _on_view(self, entry: JobRecord) -> None:
        self._views[entry.generation, int_field(entry.event, "view")] = members(entry.event)

    def _on_gradient(self, entry: JobRecord) -> None:
        self._gradients.add(entry.host, entry.event, entry.mark)

    def _members(self, event: Payload) -> dict[str, int]:
        """Return the members of a commit's view."""
        return self._views.get((int_field(event, "generation"), int_field(event, "view")), {})


class _Step(NamedTuple):
    """A committed step, with the data that is needed to undo it."""

    step: int
    epoch_before: int
    consumed_before: int | None
    bits: int
    orphans: int
    mark: EvidenceRef


class TrainSampleAccountingChecker(SamplesChecker):
    """`train_sample_accounting`, invariant 3: every sample is used once in an epoch and is accounted for.

    The check tracks the samples that have contributed in the current epoch; a rollback is undone step by step.

    (a) No sample contributes in two steps of an epoch. (b) The `consumed` field of each applied state equals that set. (c) When an
    epoch closes, every sample of the closing view's members has contributed; with `reshard`, every sample has. The other samples
    are orphans. (d) Epochs advance by one. (e) The samples of all commits equal the samples of the current steps plus those of the
    undone steps. Repetitions within one step are not checked here. If the samples of a step are unknown, the set is taken from the
    applied state.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage: list[_Step] = []
        self._epoch = 0
        self._consumed: int | None = 0
        self._after: dict[Place, int | None] = {}
        self._committed = self._undone = 0

    @property
    def orphans(self) -> dict[int, tuple[int, ...]]:
        """Samples that did not contribute in a closed epoch, by epoch."""
        return {step.epoch_before: listed(step.orphans) for step in self._lineage if step.orphans}

    def _on_commit(self, entry: JobRecord) -> None:
        self._commits += 1
        step, epoch = entry.step, int_field(entry.event, "epoch")
        self._undo(step)
        batches = [self._gradients.samples_of(each) for each in contributions(entry.event)]
        bits = 0
        for ids in batches:
            bits |= mask(ids or ())
        before_epoch, before, orphans = self._epoch, self._consumed, 0
        if epoch == before_epoch + 1:
            if before is not None:
                orphans = self._close(entry, before)
            self._epoch, self._consumed = epoch, 0
        elif epoch != before_epoch:
            self.broken(f"step {step}: epoch {epoch} after epoch {before_epoch}", entry.mark)
        self._lineage.append(_Step(step, before_epoch, before, bits, orphans, entry.mark))
        self._committed += bits.bit_count()
        if self._consumed is not None:
            if self._consumed & bits:
                self._twice(entry, self._consumed & bits)
            self._consumed |= bits
        if None in batches:
            self._consumed = None
        self._after[entry.at] = self._consumed

    def _on_apply(self, entry: JobRecord) -> None:
        recorded, step = consumed(entry.event), entry.step - 1
        if recorded is None or entry.before not in self._after:
            return
        kept = self._after[entry.before]
        if kept is None:
            self._after[entry.before] = recorded
            if self._lineage[-1].step == step:
                self._consumed = recorded
        elif recorded != kept:
            extra, missing = listed(recorded & ~kept), listed(kept & ~recorded)
            note = f"step {step}, {entry.host}: consumed holds {_some(extra)} that did not contribute, lacks {_some(missing)}"
            self.broken(note, entry.mark)

    def _on_rollback(self, entry: JobRecord) -> None:
        self._undo(entry.step)

    def summary(self) -> tuple[bool, str]:
        """Compare the totals at the end of the run."""
        lasting = sum([step.bits.bit_count() for step in self._lineage])
        orphans = self.orphans
        note = f"{self._committed} samples = {lasting} on the lineage + {self._undone} undone, "
        note += f"{self._epoch} epochs closed, {sum(map(len, orphans.values()))} orphans in {len(orphans)}"
        return self._committed == lasting + self._undone, note

    def _undo(self, step: int) -> None:
        """Undo every step from `step` on."""
        while self._lineage and self._lineage[-1].step >= step:
            last = self._lineage.pop()
            self._epoch, self._consumed = last.epoch_before, last.consumed_before
            self._undone += last.bits.bit_count()

    def _close(self, entry: JobRecord, used: int) -> int:
        """Close an epoch; return its orphans."""
        due = self._every
        if self._shards:
            due = 0
            for worker in self._members(entry.event):
                due |= self._shards.get(worker, 0)
        if due & ~used:
            left = _some(listed(due & ~used))
            self.broken(f"step {entry.step}: epoch {self._epoch} closes without {left} of its members", entry.mark)
        return self._every & ~used

    def _twice(self, entry: JobRecord, bits: int) -> None:
        first = next((step for step in reversed(self._lineage[:-1]) if step.bits & bits), None)
        note = f"step {entry.step}: {_some(listed(bits))} contributed in this epoch before"
        self.broken(note, *([entry.mark] if first is None else [first.mark, entry.mark]))


def orphans_in(checkers: Sequence[Checker]) -> int:
    """Return how many orphans the accounting of samples has found in a run; 0 if it was not asked."""
    accounts = [checker for checker in checkers if isinstance(checker, TrainSampleAccountingChecker)]
    return sum(len(samples) for account in accounts for samples in account.orphans.values())


def _some(samples: tuple[int, ...]) -> str:
    """Return samples in words."""
    if not samples:
        return "no sample"
    shown = ", ".join(map(str, samples[:8]))
    return f"samples {shown}{', ...' if samples[8:] else ''}"


class TrainWeightsChecker(SamplesChecker):
    """`train_weights`, invariant 5: the weight of each contribution, in integers only.

    Each count is the number of the contribution's distinct samples, and 0 only if the worker's plan was empty. The samples of
    different contributions are disjoint, and no worker appears twice. The step's count is the sum of the contributions' counts and
    is above 0, so the weights count_k / count add up to one. A plan is a function of the previous state and the view. The recorded
    state is used here without checking its sample accounts. A contribution without a gradient is not checked.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage = Lineage()
        self._epochs: dict[Place, int] = {}
        self._cursors: dict[Place, tuple[int, int]] = {(0, 0): (0, 0)}
        """Epoch and consumed samples of each state, by the generation and step that made it."""
        self._counted = 0

    def _on_commit(self, entry: JobRecord) -> None:
        self._commits += 1
        self._weigh(entry)
        self._lineage.commit(entry.at)
        self._epochs[entry.at] = int_field(entry.event, "epoch")

    def _on_apply(self, entry: JobRecord) -> None:
        used, epoch = consumed(entry.event), self._epochs.get(entry.before)
        if used is not None and epoch is not None:
            self._cursors.setdefault(entry.at, (epoch, used))

    def _on_rollback(self, entry: JobRecord) -> None:
        position = self._lineage.rollback(entry.at)
        if position in self._cursors:
            self._cursors[entry.at] = self._cursors[position]

    def summary(self) -> tuple[bool, str]:
        """Summarise how many contributions were checked."""
        return True, f"{self._counted} contributions in {self._commits} steps"

    def _weigh(self, entry: JobRecord) -> None:
        event, step = entry.event, entry.step
        total, taken, workers = 0, 0, dict[str, bool]()
        for each in contributions(event):
            self._counted += 1
            who = f"step {step}, {each.worker}"
            total += each.samples
            if each.worker in workers:
                self.broken(f"{who}: contributes twice", entry.mark)
            workers[each.worker] = True
            ids = self._gradients.samples_of(each)
            if ids is None:
                continue
            bits = mask(ids)
            if each.samples != len(ids) or each.samples != bits.bit_count():
                note = f"{who}: counts {each.samples} for {len(ids)} samples, {bits.bit_count()} of them distinct"
                self.broken(note, entry.mark)
            if bits & taken:
                self.broken(f"{who}: shares samples with another contribution", entry.mark)
            taken |= bits
            if not ids and not self._idle(event, each):
                self.broken(f"{who}: contributes nothing, though its plan was not empty", entry.mark)
        count = int_field(event, "count")
        if count != total or count <= 0:
            self.broken(f"step {step}: counts {count}, its contributions {total}", entry.mark)

    def _idle(self, event: Payload, contribution: RecordedContribution) -> bool:
        """Tell whether a worker's plan was empty, or may have been: with `reshard` the last samples may not reach all workers."""
        position = self._lineage.place_of(int_field(event, "step"))
        cursor = None if position is None else self._cursors.get(position)
        if cursor is None:
            return True  # the previous state is not on record
        epoch, used = cursor
        left = self._every & ~(used if int_field(event, "epoch") == epoch else 0)
        if self._shards:
            return not left & self._shards.get(contribution.worker, 0)
        return left.bit_count() < len(self._members(event))
