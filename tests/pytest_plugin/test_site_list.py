"""What a search says about its list of single faults, and `--sim-all-faults` (ruling V29)."""

import json
import os
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.model.interactions import INTERACTION, Site
from simharness.model.mutations import After, Triggered
from simharness.search.failures import Failure
from simharness.search.fault_coverage import fault_coverage
from simharness.search.result import SearchResult
from simharness.search.site_list import MAX_MISSES, Outcome, Pair, Rank, SiteList
from simharness.view.search_page import cell_of
from tests.properties.running import explore, project, run_pytest
from tests.properties.toy import StreamKind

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


def test_pairs_that_were_not_reached_are_not_tried() -> None:
    sites = SiteList()
    for summary, rank in (("COMMIT", Rank.WRITE), ("SELECT", Rank.READ)):
        for outcome in list(Outcome)[:4]:
            sites.add(Pair(site(summary), outcome), rank)
    sites.examples, sites.examples_with_effect, entries = 11, 9, list(sites)
    for entry in entries[:4]:
        entry.tried_in.append(2)
    assert fault_coverage(sites).lines() == [
        "11 examples, 9 with a fault. Tried 4 of 8 single faults at 2 sites, and all 4 at writes.",
        "All of them need about 10 more examples (--sim-all-faults).",
    ]
    for entry in entries[4:]:
        entry.misses = MAX_MISSES
    first, second = fault_coverage(sites).lines()
    assert ("Tried 4 of 8" in first, second.startswith("4 could not be reached")) == (True, True)


def test_a_fault_beside_the_cause_of_a_failure_is_tried_again() -> None:
    reply = Site(service="db", type="reply", other="api", summary="COMMIT")
    fault = Triggered(after=After(event=INTERACTION, site=reply), mutation=sim.mutations.Heal(at_ns=0))
    scenario = replace(sim.Scenario(name="x", seed=0, duration_ns=1, peers=(), default_link=None), triggered=(fault,))
    stats = SearchResult()
    stats.failures, stats.failed_examples = (
        {1: Failure(property_name="x", kind="k", headline="", scenario=scenario)},
        {2: 1},
    )

    for summary, tried_in in (("COMMIT", [2, 3]), ("BEGIN", [2]), ("INSERT", [2, 3]), ("DELETE", [])):
        stats.sites.add(pair := Pair(site(summary), Outcome.REPLY_LOST), Rank.WRITE)
        stats.sites.get(pair).tried_in += tried_in
    stats.sites.blame(2, stats.failures[1].sites)
    cells = [(cell_of(entry, stats).text, entry.is_open) for entry in stats.sites]
    assert cells == [("failure", False), ("hidden by", True), ("passed 1", False), ("not tried", True)]


def test_a_property_has_no_list_and_keeps_its_number_of_examples() -> None:
    class Short(sim.SimulationMachine):
        scenarios, max_duration_ms, max_examples = sim.meshes(kind=StreamKind(), peers=2), 10, 3

    assert explore(Short, all_faults=True)[0].examples == 3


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
        found = re.search(r"test_pays: \d+ examples, \d+ with a fault\. Tried all .*", done.stdout)
        assert (done.returncode, bool(found)) == (0, True), done.stdout
        (page,) = directory.glob(".simharness/searches/*")
        (verdicts,) = directory.glob(".simharness/properties/*")
        results.append((found[0], page.read_text("utf-8"), verdicts.read_text("utf-8")))
    assert results[0] == results[1]


@pytest.mark.slow
@pytest.mark.nightly
def test_one_bug_at_two_sites_is_one_failure_with_two_links(tmp_path: Path) -> None:
    test = _TEST.format(settings=_AT_LEAST.format(12), faults="sim.CONNECTION_RESET", paths=["pay", "refund"])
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
