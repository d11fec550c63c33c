"""The checker of `train_replicas_identical`: all copies of a training state are bit-identical.

A process records digests of its state whenever it applies a step, installs a transferred or restored
state, or adopts the weights of a parameter server. The first report of each state is remembered, and
later reports must match it. A state is identified by its step number and its generation, which counts
the job's rollbacks.
"""

from typing import NamedTuple

from simharness.extension import EvidenceRef, int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Lineage,
    Place,
    RecordedState,
    cursor_digest,
    digest,
    read_digests,
    read_hex,
    read_string,
)


class _FirstReport(NamedTuple):
    """A state as it was first reported."""

    digests: RecordedState
    reporter: str
    evidence: EvidenceRef | None
    """None for the initial state, which is computed from the scenario."""


class TrainReplicasIdenticalChecker(TrainingChecker):
    """Compares each reported state with the first report for the same generation and step.

    A worker that has not yet heard of a rollback is thus compared only within its old generation.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage = Lineage()
        self._first_reports: dict[Place, _FirstReport] = {}
        self._epochs: dict[Place, int] = {}
        """The epoch of each committed step, which is needed to recompute the cursor's digest."""
        self._reported = self._compared = 0
        start = facts.start
        if start is not None:
            self._first_reports[0, 0] = _FirstReport(start, "the scenario", None)

    def _on_commit(self, record: JobRecord) -> None:
        self._commits += 1
        self._lineage.commit(record.place)
        self._epochs[record.place] = int_field(record.event, "epoch")

    def _on_apply(self, record: JobRecord) -> None:
        """Check that the recorded vectors match their digests, and then compare the state."""
        digests = read_digests(record.event, "post")
        subject = f"step {record.step}, {record.host}"
        if digests is None:
            self.fail(f"{subject}: an apply without three digests", record.evidence)
            return
        weights, momentum, consumed = (read_hex(record.event, field) for field in ("weights", "momentum", "consumed"))
        epoch = self._epochs.get(record.producing_step)
        # A part that was not recorded cannot be verified, so it keeps its reported digest.
        recomputed = RecordedState(digests.weights, digests.momentum, digests.cursor)
        if weights is not None:
            recomputed.weights = digest(weights)
        if momentum is not None:
            recomputed.momentum = digest(momentum)
        if consumed is not None and epoch is not None:
            recomputed.cursor = cursor_digest(record.step, epoch, consumed)
        if recomputed != digests:
            self.fail(
                f"{subject}: {digests.describe_difference(recomputed)} on record has another digest than recorded",
                record.evidence,
            )
        self._compare_state(record, digests)

    def _on_install(self, record: JobRecord) -> None:
        """Compare a state that was fetched or read from disk."""
        digests = read_digests(record.event, "digests")
        if digests is None:
            self.fail(f"step {record.step}, {record.host}: an install without three digests", record.evidence)
        else:
            self._compare_state(record, digests)

    def _on_adopt(self, record: JobRecord) -> None:
        """Compare the weights that a server sent to a worker."""
        first = self._first_reports.get(record.place)
        adopted = record.event.get("digests")
        if first is None:
            return  # no worker reported this state: `train_step_order` judges that
        self._compared += 1
        if type(adopted) is not list or adopted[:1] != [first.digests.weights]:
            self._report_difference(record, "weights", first)

    def _on_rollback(self, record: JobRecord) -> None:
        """Compare the state that a generation begins with."""
        made_at = self._lineage.rollback(record.place)
        first = None if made_at is None else self._first_reports.get(made_at)
        if first is None:
            return  # the state is not in the chain: `train_step_order` judges that
        if read_string(record.event, "digest") != first.digests.whole:
            self._report_difference(record, "what is rolled back to", first)
        self._first_reports[record.place] = first

    def summary(self) -> tuple[bool, str]:
        """Pass if any state was reported, even by a single replica with nothing to compare against."""
        note = f"{len(self._first_reports)} states, {self._compared} reports compared with an earlier one"
        if not self._compared:
            note += ": single replica"
        return self._reported > 0, note

    def _compare_state(self, record: JobRecord, digests: RecordedState) -> None:
        self._reported += 1
        first = self._first_reports.get(record.place)
        if first is None:
            self._first_reports[record.place] = _FirstReport(digests, record.host, record.evidence)
            return
        self._compared += 1
        if digests != first.digests:
            self._report_difference(record, digests.describe_difference(first.digests), first)

    def _report_difference(self, record: JobRecord, difference: str, first: _FirstReport) -> None:
        note = f"state {record.step} of generation {record.generation}: {record.host} differs from {first.reporter} in {difference}"
        if first.evidence is None:
            self.fail(note, record.evidence)
        else:
            self.fail(note, first.evidence, record.evidence)
