"""Which failed trials form one finding."""

import pytest
from msgspec.structs import replace

from simharness.consistency.findings import finding
from simharness.consistency.findings.diagnosis import cause_of
from simharness.consistency.findings.trial_failure import TrialFailure
from simharness.consistency.formats import Difference
from tests.consistency.trial_scripts import changed, crash, extra, race
from tests.processes.running import scenario_of

LOST = "1 SELECT * FROM t\n2 UPDATE t SET n = 1, m = 1\n1 UPDATE t SET n = 2, m = 2"
UNNAMED = "1 UPDATE t SET n = n + 1\n2 UPDATE u SET n = n + 1\n2 UPDATE log SET n = n + 1"
RETRIED = "1! INSERT INTO t VALUES (1)\n2 INSERT INTO t VALUES (1)\n2 INSERT INTO u VALUES (1)"
T_N = changed("t", "n")
LOG = changed("log", "n")


def are_one_finding(monkeypatch, first, second, other_requests):
    monkeypatch.setattr(finding, "trial_of", lambda _: first.trial)
    failure = TrialFailure(property_name="p", kind="event_count", headline="", scenario=scenario_of("failing:values"))
    one, other = [
        replace(failure, cause=cause_of(log), inconsistency=log.found, differences=(Difference(requests, "t.n"),))
        for log, requests in ((first, "POST /a"), (second, other_requests))
    ]
    return finding.Finding(one).has_cause_of(other)


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        pytest.param(race(LOST, T_N), race(LOST, changed("t", "m")), True, id="two lost columns"),
        pytest.param(race(LOST, T_N), race(LOST.replace(" t", " u"), changed("u", "n")), False, id="two lost tables"),
        pytest.param(race(LOST, T_N), race(UNNAMED, T_N), False, id="with and without a name"),
        pytest.param(race(UNNAMED, T_N), race(UNNAMED, extra("t")), True, id="two symptoms in one table"),
        pytest.param(race(UNNAMED, T_N), race(UNNAMED, T_N, extra("response to POST /b")), True, id="and a response"),
        pytest.param(race(UNNAMED, LOG, T_N), race(UNNAMED, LOG, changed("u", "n")), False, id="a common table"),
    ],
)
def test_races_are_grouped_by_anomaly_and_tables(monkeypatch, first, second, is_same):
    assert are_one_finding(monkeypatch, first, second, other_requests="POST /b") == is_same


@pytest.mark.parametrize(("other_request", "is_same"), [("POST /a", True), ("POST /b", False)])
def test_faults_are_grouped_by_request(monkeypatch, other_request, is_same):
    first = crash(RETRIED, extra("t"))
    second = crash(RETRIED, extra("t"), extra("u"))
    assert are_one_finding(monkeypatch, first, second, other_request) == is_same
