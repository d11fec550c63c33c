"""Which failed trials form one finding."""

from unittest.mock import Mock

import pytest

from simharness.search.findings.finding import Finding
from simharness.search.trial_cause import Anomaly, Cause
from simharness.simulator.process_formats.origins import CodeLine


def failure(anomaly: Anomaly, table: str, line: int) -> Mock:
    return Mock(cause=Cause(anomaly=anomaly, table=table, title="", line_to_fix=CodeLine("app.py", line, "view")))


@pytest.mark.parametrize(
    ("anomaly", "table", "line", "is_same"),
    [
        (Anomaly.LOST_UPDATE, "ticket", 2, True),
        (Anomaly.LOST_UPDATE, "queue", 1, False),
        (Anomaly.STALE_READ, "ticket", 1, True),
        (Anomaly.STALE_READ, "ticket", 2, False),
    ],
)
def test_only_stale_reads_are_kept_apart_by_line(anomaly: Anomaly, table: str, line: int, is_same: bool) -> None:
    assert Finding(failure(anomaly, "ticket", 1)).has_cause_of(failure(anomaly, table, line)) == is_same
