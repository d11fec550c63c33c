"""`train_replicas_identical`, invariant 2: one state for one generation and step, byte for byte (training design, 13)."""

from typing import NamedTuple

from simharness.extension import EvidenceRef, int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Lineage,
    Place,
    RecordedState,
    cursor_digest,
    data_of,
    digest,
    parts,
    word,
)


class _Known(NamedTuple):
    """A state as it was first reported."""

    parts: RecordedState
    by: str
    mark: EvidenceRef | None
    """None for state 0, which the scenario states."""


class TrainReplicasIdenticalChecker(TrainingChecker):
    """Compares states after an apply or install, weights after an adopt, and the state that a rollback restores.

    States are compared within one generation. A worker that has not yet heard of a rollback is compared with its own branch.
    Recorded vectors must match their recorded digests, and state 0 must be the scenario's.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage = Lineage()
        self._known: dict[Place, _Known] = {}
        self._epochs: dict[Place, int] = {}
        self._reported = self._compared = 0
        start = facts.start
        if start is not None:
            self._known[0, 0] = _Known(start, "the scenario", None)

    def _on_commit(self, entry: JobRecord) -> None:
        self._commits += 1
        self._lineage.commit(entry.at)
        self._epochs[entry.at] = int_field(entry.event, "epoch")

    def _on_apply(self, entry: JobRecord) -> None:
        """Compare a state that was computed, its vectors included."""
        digests, who = parts(entry.event, "post"), f"step {entry.step}, {entry.host}"
        if digests is None:
            self.broken(f"{who}: an apply without three digests", entry.mark)
            return
        weights, momentum, consumed = (data_of(entry.event, field) for field in ("weights", "momentum", "consumed"))
        epoch = self._epochs.get(entry.before)
        own = RecordedState(
            digests.weights if weights is None else digest(weights),
            digests.momentum if momentum is None else digest(momentum),
            digests.cursor if consumed is None or epoch is None else cursor_digest(entry.step, epoch, consumed),
        )
        if own != digests:
            self.broken(f"{who}: {digests.other_than(own)} on record has another digest than recorded", entry.mark)
        self._compare(entry, digests)

    def _on_install(self, entry: JobRecord) -> None:
        """Compare a state that was fetched or read from disk."""
        digests = parts(entry.event, "digests")
        if digests is None:
            self.broken(f"step {entry.step}, {entry.host}: an install without three digests", entry.mark)
        else:
            self._compare(entry, digests)

    def _on_adopt(self, entry: JobRecord) -> None:
        """Compare the weights that a server sent to a worker."""
        known, got = self._known.get(entry.at), entry.event.get("digests")
        if known is None:
            return  # no worker reported this state: `train_step_order` judges that
        self._compared += 1
        if type(got) is not list or got[:1] != [known.parts.weights]:
            self._differ(entry, "weights", known)

    def _on_rollback(self, entry: JobRecord) -> None:
        """Compare the state that a generation begins with."""
        made_at = self._lineage.rollback(entry.at)
        known = None if made_at is None else self._known.get(made_at)
        if known is None:
            return  # the state is not in the chain: `train_step_order` judges that
        if word(entry.event, "digest") != known.parts.whole:
            self._differ(entry, "what is rolled back to", known)
        self._known[entry.at] = known

    def summary(self) -> tuple[bool, str]:
        """Require at least one reported state for a Pass. A single replica has nothing to compare with."""
        note = f"{len(self._known)} states, {self._compared} reports compared with an earlier one"
        return self._reported > 0, note if self._compared else f"{note}: single replica"

    def _compare(self, entry: JobRecord, digests: RecordedState) -> None:
        self._reported += 1
        known = self._known.get(entry.at)
        if known is None:
            self._known[entry.at] = _Known(digests, entry.host, entry.mark)
            return
        self._compared += 1
        if digests != known.parts:
            self._differ(entry, digests.other_than(known.parts), known)

    def _differ(self, entry: JobRecord, what: str, known: _Known) -> None:
        note = f"state {entry.step} of generation {entry.generation}: {entry.host} differs from {known.by} in {what}"
        self.broken(note, *([entry.mark] if known.mark is None else [known.mark, entry.mark]))
