"""The base class of the checkers for the six training invariants.

A checker follows the trace records of a job (see `training/events.py`). It fails at the first record
that violates its invariant, but can pass only at the end of the run. A run that committed no step or
was cut short has shown too little, and is Inconclusive.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Handler, Payload, Subscription
from simharness.systems.training.checkers.job_facts import TrainingFacts, job_of
from simharness.systems.training.checkers.record_fields import Place, read_place

_METHODS: Final = {
    "TrainView": "_on_view",
    "TrainGradient": "_on_gradient",
    "TrainCommit": "_on_commit",
    "TrainApply": "_on_apply",
    "TrainInstall": "_on_install",
    "TrainAdopt": "_on_adopt",
    "TrainCheckpoint": "_on_checkpoint",
    "TrainRollback": "_on_rollback",
    "TrainPause": "_on_pause",
    "TrainEvict": "_on_evict",
    "TrainReject": "_on_reject",
    "Mutation": "_on_mutation",
    "Delivered": "_on_delivered",
}
"""A checker subscribes to a record kind by defining the method that is named here."""


class JobRecord(msgspec.Struct, gc=False):
    """A trace record, with the fields that most handlers need already parsed (0 if they are missing)."""

    host: str
    event: Payload
    generation: int
    step: int
    evidence: EvidenceRef
    """Points to this record in a failure report."""

    @property
    def place(self) -> Place:
        """The record's generation and step."""
        return self.generation, self.step

    @property
    def producing_step(self) -> Place:
        """For a record about state n, the generation and number (n - 1) of the step that produced it."""
        return self.generation, self.step - 1


class TrainingChecker(Checker):
    """Checks one invariant of the scenario's training job.

    A subclass sets up its state in `_start`, defines handlers from `_METHODS`, and calls `fail` on a
    violation. Its `_on_commit` must increment `_commits`, or it can never pass. If the scenario has no
    job, neither `_start` nor any handler is called.
    """

    next_step = "Raise `duration_ns`, or use shorter and fewer faults"
    """The advice for a run whose `summary` is not enough to pass."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        self._commits = 0
        facts = job_of(scenario)
        self._has_job = facts is not None
        if facts is not None:
            self._start(facts)

    def _start(self, facts: TrainingFacts) -> None:
        """Prepare for the records of a job."""
        self._facts = facts

    def summary(self) -> tuple[bool, str]:
        """Return whether the run showed enough to pass, and a note for the verdict. Not called after a failure."""
        return True, f"{self._commits} steps"

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to every record kind for which this checker has a handler."""
        if not self._has_job:
            return ()
        return tuple([Subscription(kind, "", "", handler) for kind, handler in handlers_of(self).items()])

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Give the verdict for a run without a violation."""
        del end_ns
        if not self._has_job:
            self.inconclusive("no training job", "Add one train_hub and at least one train_worker")
        elif cut:
            self.cut_short()
        elif not self._commits:
            self.inconclusive("no step was committed", TrainingChecker.next_step)
        else:
            is_enough, self.note = self.summary()
            if is_enough:
                self.conclude("Pass")
            else:
                self.inconclusive(self.note, self.next_step)

    def fail(self, note: str, *evidence: EvidenceRef) -> None:
        """Report a violation. Only the first is kept, and the caller continues to run."""
        if self.outcome is None:
            self.note = note
            self.conclude("Fail", *evidence)


def handlers_of(reader: object) -> dict[str, Handler]:
    """Return an event handler for each method of `_METHODS` that `reader` defines, by record kind."""
    return {kind: _handler(getattr(reader, name)) for kind, name in _METHODS.items() if hasattr(reader, name)}


def _handler(method: Callable[[JobRecord], None]) -> Handler:
    """Adapt a method that takes a `JobRecord` to the signature that the event router calls."""

    def handle(at_ns: int, host: str | None, event: Payload, key: int) -> None:
        generation, step = read_place(event)
        method(JobRecord(str(host), event, generation, step, EvidenceRef(at_ns, "", key)))

    return handle
