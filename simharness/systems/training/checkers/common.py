"""The base of the six invariants of training (training design, section 13).

These assertions judge a whole run. A Fail is final at the record that shows it; a Pass is given only at the end. A run that
committed nothing, or that was cut short, is Inconclusive (rulings V3, J7).
"""

from collections.abc import Callable
from typing import Final

import msgspec

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Handler, Payload, Subscription
from simharness.systems.training.checkers.job_facts import TrainingFacts, job_of
from simharness.systems.training.checkers.record_fields import Place, place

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
"""Kind of record to the method that handles it."""


class JobRecord(msgspec.Struct, gc=False):
    """A record of the job."""

    host: str
    event: Payload
    generation: int
    step: int
    mark: EvidenceRef

    @property
    def at(self) -> Place:
        """The state or step that the record names."""
        return self.generation, self.step

    @property
    def before(self) -> Place:
        """The step that made the state which the record names."""
        return self.generation, self.step - 1


class TrainingChecker(Checker):
    """An invariant over the records of the one training job of a scenario."""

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
        """Return whether enough was seen for a Pass, and a summary in words. Called only if nothing is wrong."""
        return True, f"{self._commits} steps"

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Want the records of the job, if there is one."""
        if not self._has_job:
            return ()
        return tuple([Subscription(kind, "", "", handler) for kind, handler in handlers_of(self).items()])

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Conclude."""
        del end_ns
        if not self._has_job:
            self._settle(enough=False, note="no training job: it has one train_hub and at least one train_worker")
        elif not self._commits:
            self._settle(enough=False, note="no step was committed")
        else:
            enough, note = self.summary()
            self._settle(enough=enough and not cut, note=note)

    def broken(self, note: str, *evidence: EvidenceRef) -> None:
        """Fail, unless it has failed before."""
        if self.outcome is None:
            self.note = note
            self.conclude("Fail", *evidence)

    def _settle(self, *, enough: bool, note: str) -> None:
        self.note = note
        self.conclude("Pass" if enough else "Inconclusive")


def handlers_of(reader: object) -> dict[str, Handler]:
    """Return what handles each kind of record for which a reader has a method."""
    return {kind: _handler(getattr(reader, name)) for kind, name in _METHODS.items() if hasattr(reader, name)}


def _handler(method: Callable[[JobRecord], None]) -> Handler:
    """Return the form of a method that the event router calls."""

    def handle(at_ns: int, host: str | None, event: Payload, key: int) -> None:
        generation, step = place(event)
        method(JobRecord(str(host), event, generation, step, EvidenceRef(at_ns, "", key)))

    return handle
