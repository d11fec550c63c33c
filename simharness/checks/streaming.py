"""Judges a run while it is running, with the same checkers as a finished bundle (§10.4)."""

from simharness.bundle.event_encoding import snapshot_object
from simharness.checks.checker import EvidenceRef
from simharness.checks.evaluation import Evaluation
from simharness.model.assertions import Verdict
from simharness.model.records import Record, SnapshotRecord
from simharness.model.scenario import Scenario


class StreamingEvaluator:
    """A `LiveEvaluator`. Evidence cites records as `record:<sequence>`, because line numbers exist only after the run."""

    def __init__(self, scenario: Scenario) -> None:
        self._evaluation = Evaluation(scenario, _cite)
        self._router = self._evaluation.router
        self._reported = 0

    def observe(self, record: Record) -> None:
        """Process one record, in order of emission.

        Raises:
            EngineAbort: `unwritable-snapshot`, if a host's snapshot is not one JSON object.
        """
        if type(record) is not SnapshotRecord:
            self._router.event(
                record.virtual_time_ns,
                record.host_id,
                record.kind_tag,
                record.event,  # type: ignore[union-attr]  # no snapshot
                record.sequence,
            )
        elif self._router.wants_snapshot(record.host_id):
            self._router.snapshot(record.virtual_time_ns, record.host_id, snapshot_object(record), record.sequence)

    def wanted_events(self) -> frozenset[str] | None:
        """Return the kinds of events that the assertions read; None if they may read any."""
        return self._router.wanted_events()

    def wants_snapshot(self, host: str) -> bool:
        """Tell whether an assertion reads the snapshots of a host."""
        return self._router.wants_snapshot(host)

    def all_final(self, now_ns: int) -> bool:
        """Tell whether every assertion has its final verdict. All dispatches before `now_ns` must be done (ruling V1)."""
        self._router.advance(now_ns)
        return self._router.all_final

    def newly_final(self) -> tuple[int, ...]:
        """Return the indices of the assertions that were decided since the last call, in the order of decision."""
        finals = self._evaluation.shared.finals
        fresh = tuple(finals[self._reported :])
        self._reported = len(finals)
        return fresh

    def verdict(self, index: int) -> Verdict | None:
        """Return the verdict of one assertion, or None while it is open."""
        return self._evaluation.verdict(index)

    def verdicts(self) -> tuple[Verdict | None, ...]:
        """Return every verdict on the records so far, in declared order; None means that an assertion is open."""
        return self._evaluation.verdicts()

    def close(self, end_ns: int, *, cut: bool = False) -> tuple[Verdict, ...]:
        """End the run at `end_ns` and return all verdicts.

        Args:
            end_ns: When the run ended.
            cut: Whether the run ended early or was aborted. Assertions about the whole run are then Inconclusive (ruling V2).
        """
        self._router.close(end_ns, cut=cut)
        return tuple(verdict for verdict in self.verdicts() if verdict is not None)


def _cite(ref: EvidenceRef) -> str:
    return f"record:{ref.key}"
