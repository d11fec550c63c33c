"""Each failure has its own folder, whose page is drawn at most once."""

import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from simharness import SimulationMachine, ints, meshes
from simharness.pytest_plugin.reports import Reports
from simharness.report import artefacts
from simharness.report.html import run_page
from simharness.search.failure_paths import folder_name
from simharness.search.failures import Failure
from simharness.search.options import FIX, Options
from simharness.search.session_options import Session
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.engine.execution import DEFAULT_LIMITS
from simharness.simulator.plugins.overrides import Overrides
from tests.stateful.running import REPO, explore, project, run_pytest

_COUNTER = """
import simharness as sim

class Counter(sim.Node):
    def on_start(self):
        self.count = 0

    def on_tick(self):
        self.count += 1

COUNTER = sim.JsonKind("counter:COUNTER", Counter)
"""
_COUNTS = """
from hypothesis.stateful import invariant
import simharness as sim
from counter import COUNTER

class Counts(sim.SimulationMachine):
    scenarios = sim.meshes({{COUNTER: 2}})
    faults = sim.faults(sim.fault.Restart)
    max_duration_ms = 3_000

    @invariant()
    def count_is_small(self):
        assert all(getattr(host, "count", 0) < {limit} for host in self.hosts.values())

    @invariant()
    def count_survives(self):
        assert all(getattr(host, "count", 0) >= self.now_ns // sim.NS_PER_S for host in self.hosts.values())
"""
_ECHOES = """
import simharness as sim

class Echoes(sim.SimulationMachine):
    scenarios = sim.meshes(peers=sim.ints(3, 4))
    assertions = (sim.EventCount(event_kind="EchoReceived", max=20),)
    max_duration_ms = 3_000
"""
_ANNOUNCE_PAGES = """
import sys
from simharness.report.html import run_page

def render_page(*arguments, render=run_page.render_page, **options):
    print("drawing a page", file=sys.stderr)
    return render(*arguments, **options)

run_page.render_page = render_page
"""


class TooMany(SimulationMachine):
    scenarios = meshes(peers=ints(2, 4))
    assertions = (EventCount(event_kind="EchoReceived", max=20),)
    max_duration_ms = 3_000


@pytest.fixture(scope="module")
def failure() -> Failure:
    _, error = explore(TooMany, profile=FIX)
    assert error is not None
    return error.failure


@pytest.fixture
def session(tmp_path: Path) -> Session:
    return Session(Options(seed=3, directory=str(tmp_path)))


def with_seed(failure: Failure, seed: int) -> Failure:
    return replace(failure, scenario=replace(failure.scenario, seed=seed))


def folders(session: Session) -> set[str]:
    return {path.name for path in Path(session.root, "failures").iterdir()}


def test_the_name_depends_on_the_scenario_and_on_what_failed(failure: Failure) -> None:
    different = (failure, with_seed(failure, 1234), replace(failure, label="another assertion"))
    assert len({folder_name(other) for other in different}) == 3
    found_again = replace(failure, headline="at another time").with_discovery(number=2, known_from="known.json")
    assert folder_name(found_again) == folder_name(failure)


def test_a_shrunk_failure_replaces_only_its_own_draft(failure: Failure, session: Session) -> None:
    Reports(session).save(failure, may_run=False)  # an earlier session
    reports = Reports(session)
    for version in (failure, with_seed(failure, 1), with_seed(failure, 2)):
        reports.save(version, may_run=False)
    assert folders(session) == {folder_name(failure), folder_name(with_seed(failure, 2))}


def test_a_later_search_of_the_test_removes_nothing(failure: Failure, session: Session) -> None:
    reports = Reports(session)
    reports.save(failure, may_run=False)
    reports.keep_drafts()
    reports.save(with_seed(failure, 1), may_run=False)
    assert len(folders(session)) == 2


def test_a_duplicate_leaves_the_folder_of_the_first_failure(failure: Failure, session: Session) -> None:
    reports = Reports(session)
    duplicate = failure.with_discovery(number=2)
    for version in (failure, with_seed(duplicate, 1), duplicate):
        reports.save(version, may_run=False)
    reports.remove(duplicate)
    assert folders(session) == {folder_name(failure)}


def test_the_page_and_the_report_share_their_samples(
    failure: Failure, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    sample_states = Mock(wraps=run_page.sample_states)
    monkeypatch.setattr(run_page, "sample_states", sample_states)
    artefacts.write_failure(failure, session)
    assert sample_states.call_count == 1


def test_a_page_that_view_cannot_draw_is_written_in_a_fix_loop(failure: Failure, tmp_path: Path) -> None:
    reports = Reports(Session(Options(profile=FIX, seed=3, directory=str(tmp_path))))
    limited = replace(failure, limits=DEFAULT_LIMITS._replace(dispatches=1_000_000))
    assert not reports.save(failure).has_page
    assert reports.save(limited).has_page


@pytest.mark.slow
def test_another_planted_bug_gets_another_folder() -> None:
    from properties.swim.test_flap import GossipFlapRules

    names = set()
    for bug in ("ACK_DISPATCHED_AS_PING", "HEARSAY_OVER_EVIDENCE"):
        _, error = explore(GossipFlapRules, profile=FIX, overrides=Overrides.parse([bug]))
        assert error is not None
        names.add(folder_name(error.failure))
    assert len(names) == 2


@pytest.mark.slow
@pytest.mark.nightly
def test_the_next_failure_leaves_the_last_one_alone(tmp_path: Path) -> None:
    files = []
    for seed, limit in ((1, 25), (2, 99)):
        project(tmp_path, counter=_COUNTER, test_counts=_COUNTS.format(limit=limit))
        output = run_pytest(tmp_path, "-q", f"--hypothesis-seed={seed}", env={"PYTHONDONTWRITEBYTECODE": "1"}).stdout
        files += re.findall(r"^replay: +simharness run (\S+)", output, re.MULTILINE)
    first, second = (tmp_path.joinpath(file).read_text() for file in files)
    assert "count_is_small" in first.partition("\n\n")[0]
    assert "count_survives" in second.partition("\n\n")[0]
    assert len([*tmp_path.glob(".simharness/failures/*")]) == 2


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--sim-shrink-seconds=0",)], ids=["shrunk", "as found"])
def test_the_page_is_drawn_once(tmp_path: Path, options: tuple[str, ...]) -> None:
    project(tmp_path, test_echoes=_ECHOES, conftest=_ANNOUNCE_PAGES)
    done = run_pytest(tmp_path, "-qs", "--hypothesis-seed=1", *options)
    (page,) = tmp_path.glob(".simharness/failures/*/view.html")
    assert f"look at:  {page.relative_to(tmp_path)}" in done.stdout
    assert done.stderr.count("drawing a page") == 1


@pytest.mark.slow
def test_the_profile_fix_leaves_the_page_to_a_command(tmp_path: Path) -> None:
    output = run_pytest(project(tmp_path, test_echoes=_ECHOES), "-q", "--sim-profile=fix").stdout
    assert "what led to it" in output
    assert not [*tmp_path.rglob("view.html")]
    (command,) = re.findall(r"^look at: +(simharness view .*)", output, re.MULTILINE)
    words = [sys.executable, "-m", *command.split()]
    subprocess.run(words, cwd=tmp_path, env={"PYTHONPATH": str(REPO)}, capture_output=True, check=True)
    assert [*tmp_path.glob(".simharness/views/*.html")]
