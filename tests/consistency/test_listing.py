"""The rules that drop or postpone trials."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from simharness.consistency.fault_points import compared_writes
from simharness.consistency.listed_faults import durable_writes, has_given_up, messages_after_unanswered_writes
from simharness.consistency.listed_holds import _may_see_write
from simharness.consistency.observation import Observation, Visit
from simharness.consistency.trial_list import ListedTrial
from simharness.consistency.trial_queue import TrialQueue
from simharness.processes.host.statement_sites import StatementSites
from simharness.processes.protocols.sql import Transaction
from simharness.processes.shared.interactions import Interaction, RequestEffect, Site
from simharness.processes.tracer.shared.sqlite_use import SqliteUse
from simharness.services.faults.history import History, SearchLog
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault


def visit(service: str, other: str, summary: str, type_="request", effect=RequestEffect.WRITE, **fields) -> Visit:
    site = Site(service=service, type=type_, other=other, summary=summary)
    return Visit(Interaction(site=site, peer=service, other_peer=other, effect=effect, **fields), nth=1, after_ms=0)


@pytest.mark.parametrize(
    ("queries", "durable"),
    [
        (["DELETE FROM a", "DELETE FROM b"], ["DELETE a", "DELETE b"]),
        (["BEGIN", "DELETE FROM a", "DELETE FROM b", "COMMIT", "DELETE FROM c"], ["COMMIT of DELETE b", "DELETE c"]),
        (["BEGIN; DELETE FROM a; COMMIT", "DELETE FROM b"], ["COMMIT of DELETE a", "DELETE b"]),
        (["DELETE FROM a; BEGIN", "DELETE FROM b", "COMMIT"], ["DELETE a", "COMMIT of DELETE b"]),
        (["BEGIN", "DELETE FROM a"], ["DELETE a"]),
    ],
)
def test_faults_hit_durable_writes(queries, durable) -> None:
    intents = map(Transaction().intent_of, queries)
    writes = [
        visit("web", "db", intent.summary, is_uncommitted=intent.is_uncommitted)
        for intent in intents
        if intent.effect.can_write
    ]
    assert [write.interaction.site.summary for write in durable_writes(writes)] == durable


def test_a_statement_names_all_its_tables() -> None:
    query = 'SELECT x, y FROM a, "B" AS b, public.c c JOIN d ON b.id = d.id WHERE x IN (1, 2) ORDER BY x, y'
    assert sorted(Transaction().intent_of(query).tables) == ["a", "b", "c", "d"]


REQUEST = visit("test", "web", "POST /export")
LOST_REPLY = visit("db", "web", "INSERT lines", "reply")


@pytest.mark.parametrize(
    ("later_visits", "gave_up"),
    [
        ([visit("web", "db", "ROLLBACK", effect=RequestEffect.READ), REQUEST], True),
        ([visit("web", "db", "DELETE busy"), REQUEST], False),
        ([visit("web", "web", "unlink lock", "change"), REQUEST], False),
        ([], False),
    ],
)
def test_only_a_request_that_gives_up_needs_no_crash(later_visits, gave_up) -> None:
    fault = TrialFault(kind="lose_reply", site=LOST_REPLY.interaction.site.listed)
    assert has_given_up(fault, [REQUEST, LOST_REPLY, *later_visits]) == gave_up


SQLITE_WRITE = visit("web", "web", "UPDATE orders", "statement", connection=1)
SERVER_WRITE = visit("web", "db", "INSERT lines", connection=2)
MESSAGE = visit("web", "shipping", "POST /parcels", connection=1)


@pytest.mark.parametrize(
    ("earlier_visits", "needs_crash"),
    [
        ([REQUEST], False),
        ([SQLITE_WRITE], True),
        ([visit("web", "web", "write receipt", "change")], True),
        ([visit("web", "broker", "publish jobs", connection=2)], True),
        ([visit("web", "shipping", "POST /labels", connection=1)], False),
        ([SERVER_WRITE, LOST_REPLY], False),
        ([SQLITE_WRITE, SERVER_WRITE, LOST_REPLY], False),
        ([SQLITE_WRITE, visit("db", "web", "SELECT lines", "reply", RequestEffect.READ)], True),
        ([SQLITE_WRITE, visit("db", "web", "INSERT lines", "reply", is_uncommitted=True)], True),
    ],
)
def test_a_crash_separates_a_message_from_the_previous_write(earlier_visits, needs_crash) -> None:
    assert (MESSAGE in messages_after_unanswered_writes([*earlier_visits, MESSAGE])) == needs_crash


@pytest.mark.parametrize(
    ("change", "is_compared"),
    [
        ("write app.db", False),
        ("write app.db-wal", False),
        ("unlink app.db-journal", False),
        ("sync .", False),
        ("unlink app.db", True),
        ("write receipt", True),
        ("write sales-journal", True),
    ],
)
def test_sqlite_hides_only_its_own_file_changes(change, is_compared) -> None:
    use = SqliteUse()
    use.note_lock("app.db")
    file_visit = visit("web", "web", change, "change", is_by_sqlite=use.is_own_change(*change.split()))
    run = Observation(visits=[SQLITE_WRITE, file_visit])
    assert (file_visit in compared_writes(run, Mock(observes=True))) == is_compared


@pytest.mark.parametrize(
    ("query", "is_held"),
    [
        ("SELECT n FROM `a`", True),
        ("SELECT n FROM b, main.[a]", True),
        ("SELECT n FROM 'a' WHERE n", True),
        ("SELECT [it's] FROM a WHERE n = ''", True),
        ("SELECT n FROM[a]", True),
        ("SELECT n FROM (a JOIN b)", True),
        ("SELECT n FROM (SELECT n FROM b WHERE n) x, a", True),
        ("SELECT n FROM b JOIN c ON b.n = c.n, a", True),
        ("SELECT n FROM `b`, [c] WHERE n = 'FROM [a]' ORDER BY n, m", False),
        ("WITH x AS (SELECT n FROM b) SELECT n, m FROM (SELECT n, m FROM x) JOIN c USING (n, m)", False),
        ("SELECT random()", False),
    ],
)
def test_a_read_is_held_unless_it_only_names_other_tables(query, is_held) -> None:
    sites = StatementSites("web", "web")
    write = sites.interaction_of(Mock(text="UPDATE [a] SET n = 1", is_in_transaction=False), 0)
    read = sites.interaction_of(Mock(text=query, is_in_transaction=False), 0)
    run = Mock(visits=[Visit(write, nth=1, after_ms=0)], first=Mock(state={}), is_background=lambda _: False)
    assert _may_see_write(read, run, Mock()) == is_held


def test_a_dependent_pair_runs_before_the_later_holds_of_other_pairs() -> None:
    pair = ConsistencyTrial(requests=(1, 3))
    holds = [
        replace(pair, fault=TrialFault(kind="hold", site=SERVER_WRITE.interaction.site, nth=nth)) for nth in (1, 2)
    ]
    dependent = replace(pair, has_prelude=True)
    queue = TrialQueue(History(), SearchLog())
    for number, trial in enumerate([pair, *holds, dependent]):
        queue.add(ListedTrial(trial, ""), Mock(consistency=trial), number=number, parent=None)
    assert [queue.take().planned.consistency for _ in range(4)] == [pair, dependent, *holds]
