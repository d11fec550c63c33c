"""What a search says about its list of single faults, and `--sim-all-faults`."""

import json
import os
import re
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.shared.interactions import Site
from simharness.search.failures import Failure
from simharness.search.result import SearchResult
from simharness.services.fault_coverage import fault_coverage, not_tried
from simharness.services.faults.fault_list import Entry, EntryStatus, FaultList
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.search_page import cell_of
from tests.stateful.running import explore, project, run_pytest
from tests.stateful.toy import StreamKind

_BANK = """
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        if self.path not in payments or {is_broken}:
            payments.append(self.path)
        self.send_response(200)
        self.send_header("Payments", len(payments))
        self.end_headers()

payments = []
ThreadingHTTPServer(("0.0.0.0", 80), Handler).serve_forever()
"""
_AT_LEAST = "import hypothesis\n@hypothesis.settings(max_examples={})"
_TEST = """
from urllib.request import urlopen
import simharness as sim

{settings}
@sim.test(sim.system(bank=sim.service("python bank.py", ready=80)))
def test_pays(world):
    with world.faults({faults}):
        counts = [world.retry(urlopen, f"http://bank/{{path}}", data=b"", timeout=1).headers["Payments"] for path in {paths}]
    assert int(counts[-1]) <= len(counts)
"""


def site(summary: str) -> Site:
    return Site(service="api", type="request", other="db", summary=summary)


def test_faults_without_an_effect_are_not_tried() -> None:
    entries = [
        Entry(site("COMMIT"), nth, variant, is_write=True) for variant in list(FaultVariant)[:2] for nth in (1, 2)
    ]
    listed = FaultList(entries, arguments={"orders": "[1]"}, examples=9)
    entries[0].mark_tried(2)
    assert fault_coverage(listed).lines() == [
        "9 examples. Tried 1 of 4 single faults in the run with orders=[1], and 1 of 2 writes at least once.",
        "To try the other 3, use --sim-all-faults.",
    ]
    entries[1].mark_tried(3)
    entries[2].status, entries[3].status = EntryStatus.NO_EFFECT, EntryStatus.REJECTED
    assert fault_coverage(listed).lines() == [
        "9 examples. Tried 2 of 4 single faults in the run with orders=[1], and each write at least once.",
        "1 had no effect. The test rejected 1.",
    ]


def test_the_gaps_are_those_of_the_search() -> None:
    assert list(not_tried(FaultList())) == []
    assert list(not_tried(FaultList(has_lost_power={"api": False, "db": True}, unlisted_files=["db"]))) == [
        *("power loss at `api` (power_loss=True)", "outages", "crashes between memory-mapped writes"),
        "crashes between the file changes of `db` (file_faults=True)",
    ]


def test_a_pass_names_the_outcomes_that_it_has_not_reached() -> None:
    entries = [Entry(site("COMMIT"), nth, variant) for variant in list(FaultVariant)[:3] for nth in (1, 2)]
    entries[0].mark_tried(2)
    assert list(not_tried(FaultList(entries))) == ['the fault variant "the caller dies after it" and 1 other']


def test_a_setting_is_suggested_only_where_it_is_missing() -> None:
    listed = FaultList(has_lost_power={"db": False}, can_lose_power=["db"])
    assert next(not_tried(listed)) == "power loss"
    listed.has_lost_power["api"] = False
    assert list(not_tried(listed))[:2] == ["power loss at `db`", "power loss at `api` (power_loss=True)"]


def test_a_search_may_end_before_it_begins_its_list() -> None:
    entries = [Entry(site("COMMIT"), nth, FaultVariant.REPLY_LOST) for nth in range(3)]
    assert fault_coverage(FaultList(entries, arguments={"n": "3"}, examples=5, tried_elsewhere=2)).lines() == [
        "5 examples. Tried 2 faults, but none of the 3 single faults in the run with n=3.",
        "To try them, use --sim-all-faults.",
    ]


_CHECKS_AT_TEARDOWN = """
import pytest

@pytest.fixture(scope="module", autouse=True)
def checked():
    yield
    assert True

def test_last(): pass
"""


@pytest.mark.slow
def test_a_refused_teardown_withdraws_an_earlier_pass(tmp_path: Path) -> None:
    test = _TEST.format(settings="", faults="sim.fault.ConnectionReset", paths=["pay"]) + _CHECKS_AT_TEARDOWN
    project(tmp_path, bank=_BANK.format(is_broken=False), test_bank=test)
    text = run_pytest(tmp_path, "-q", "--sim-examples=2", "--sim-json=out.json").stdout
    (search,) = json.loads(tmp_path.joinpath("out.json").read_bytes())["searches"]
    assert "simharness: 1 Inconclusive in" in text
    assert (search["verdict"], "checks at teardown" in search["untested"][0]) == ("Inconclusive", True)
    assert not list(tmp_path.glob(".simharness/searches/*"))


def test_the_page_blames_a_line_only_if_the_failure_needs_it() -> None:
    scenario = sim.Scenario(name="x", seed=0, duration_ns=1, peers=(), default_link=sim.scenario.LinkPolicy())
    stats = SearchResult()
    stats.failures[1], stats.failed_examples[2] = (
        Failure(property_name="x", kind="k", headline="", scenario=scenario),
        1,
    )
    tried = (site("COMMIT"), [2]), (site("BEGIN"), [3]), (Site.of_line("test", "x"), [2])
    entries = [Entry(at, 1, FaultVariant.STALLS, status=EntryStatus.TRIED, examples=examples) for at, examples in tried]
    assert [cell_of(entry, stats).style for entry in entries] == ["fail", "pass", "inconclusive"]


def test_a_property_has_no_list_and_keeps_its_number_of_examples() -> None:
    class Short(sim.SimulationMachine):
        scenarios, max_duration_ms, max_examples = sim.meshes(kind=StreamKind(), peers=2), 10, 3

    assert explore(Short, all_faults=True)[0].counts.examples == 3


@pytest.mark.slow
@pytest.mark.nightly
def test_a_correct_service_passes_the_whole_list_alike_on_one_core_and_on_all(tmp_path: Path) -> None:
    """The list takes more than `max_examples`. The second search also runs in a worker of pytest-xdist."""
    test, results = _TEST.format(settings=_AT_LEAST.format(2), faults="", paths=["pay"]), []
    cores = os.sched_getaffinity(0)
    for name, allowed, options in (("one", {min(cores)}, ()), ("all", cores, ("-n1",))):
        directory = project(tmp_path / name, bank=_BANK.format(is_broken=False), test_bank=test)
        os.sched_setaffinity(0, allowed)  # as `taskset` does; the session inherits it
        try:
            done = run_pytest(
                directory, "-q", "--sim-all-faults", "--hypothesis-seed=1", *options, env={"PYTHONHASHSEED": "0"}
            )
        finally:
            os.sched_setaffinity(0, cores)
        found = re.search(r"test_pays: \d+ examples\. Tried all .*", done.stdout)
        assert (done.returncode, bool(found)) == (0, True), done.stdout
        (page,) = directory.glob(".simharness/searches/*")
        (verdicts,) = directory.glob(".simharness/properties/*")
        results.append((found[0], page.read_text("utf-8"), verdicts.read_text("utf-8")))
    assert results[0] == results[1]


@pytest.mark.slow
@pytest.mark.nightly
def test_one_bug_at_two_sites_is_one_failure_with_two_links(tmp_path: Path) -> None:
    test = _TEST.format(settings=_AT_LEAST.format(12), faults="sim.fault.ConnectionReset", paths=["pay", "refund"])
    project(tmp_path, bank=_BANK.format(is_broken=True), test_bank=test)
    options = "--sim-all-faults", "--sim-keep-going", "--hypothesis-seed=1"
    text = run_pytest(tmp_path, "-v", *options, env={"PYTHONHASHSEED": "0"}).stdout
    listed = re.findall(r"^     fault at test to bank: POST /(\w+)$", text, re.MULTILINE)
    assert (sorted(listed), "\n1 distinct failure\n" in text) == (["pay", "refund"], True), text
    assert re.search(r"replay: +pytest .* --sim-all-faults --sim-keep-going", text)
    (known,) = tmp_path.glob(".simharness/known/*")
    assert [record["all_faults"] for record in json.loads(known.read_bytes())] == [True, True]
    (page,) = tmp_path.glob(".simharness/searches/*")
    links = set(re.findall(r'failure <a href="(\S+view\.html)"', page.read_text("utf-8")))
    assert [page.parent.joinpath(link).exists() for link in links] == [True, True]
