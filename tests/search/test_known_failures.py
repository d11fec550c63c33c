"""A failure is not forgotten: it runs first in later sessions, until it passes."""

import re
import shutil
from pathlib import Path

import pytest

from properties.real.libraries.known_bugs import ENTRIES, known_bug
from simharness.report.failure_text import PropertyFailedError
from simharness.search.failures import Failure
from tests.stateful.running import project, run_pytest

pytestmark = pytest.mark.slow

_MODULE = """
import os
from hypothesis.stateful import invariant
import simharness as sim

class Host:
    def __init__(self, context):
        self.is_unlucky = context.instance == 1 and context.config["bug"] and not os.environ.get("FIXED")

    def start(self, now_ns):
        if os.environ.get("BROKEN"):
            return [sim.host.RecordEvent(dict(kind="Other"))]
        return [sim.host.RecordEvent(dict(kind="Lost"))] if self.is_unlucky else []

    def recv(self, message, now_ns):
        return []

KIND = sim.JsonKind("test_lost:KIND", Host, event_kinds=["Lost", "Other"])

class NothingLost(sim.SimulationMachine):
    scenarios, faults = sim.meshes(KIND, peers=1, config=dict(bug=True)), sim.faults(sim.fault.Restart)
    assertions = (sim.EventCount(event_kind="Lost", max=0),)
    max_duration_ms, max_examples = 2_000, 20
    {change}
"""


_RAFT = """
from hypothesis.stateful import invariant
import simharness as sim
from simharness.stateful.seeded_examples import property_named

class HasNoBug(sim.SimulationMachine):
    scenarios, max_duration_ms, max_examples = property_named("raft_under_faults").scenarios, 10, 1

    @invariant()
    def holds(self):
        assert not any(peer.kind_config.get("bugs") for peer in self.run.base.peers)
"""


def session(directory: Path, change: str = "", *options: str, **env: str) -> tuple[int, str]:
    project(directory, test_lost=_MODULE.format(change=change))
    done = run_pytest(directory, "-q", *options, env={"PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1", **env})
    return done.returncode, done.stdout


def known(directory: Path) -> list[Path]:
    return list(directory.glob(".simharness/known/*"))


def test_a_known_failure_fails_until_the_code_is_fixed(tmp_path: Path) -> None:
    """A budget of one example has no faults, so no search would find it. Nor does another failure, name or directory hide it."""
    assert session(tmp_path, "", "--hypothesis-seed=1")[0] == 1
    more = 'max_examples = 1; assertions += (sim.EventCount(event_kind="Other", max=0),)'
    assert "event_kind=Other" in session(tmp_path, more, BROKEN="1")[1]
    for options in ((), ("--hypothesis-seed=2",)):
        code, text = session(tmp_path, more, *options)
        assert (code, "event_count(event_kind=Lost, max=0) is Fail" in text) == (1, True)
        assert f"To forget it, remove {known(tmp_path)[0].relative_to(tmp_path)}" in text
    tmp_path.joinpath("sub").mkdir()
    project(tmp_path, test_lost=_MODULE.format(change="max_examples = 1\nTestLost = NothingLost.TestCase"))
    assert "To forget it, remove ../.simharness/known/" in run_pytest(tmp_path / "sub", "-q", "..").stdout
    assert (session(tmp_path, FIXED="1")[0], known(tmp_path)) == (0, [])


def test_a_repeat_with_all_faults_is_also_the_main_search(tmp_path: Path) -> None:
    """Otherwise the session after `--sim-accept` would run a whole list twice."""
    assert session(tmp_path, "", "--sim-all-faults", "--sim-shrink-seconds=0")[0] == 1
    code, text = session(tmp_path, FIXED="1")
    assert (code, "1 Pass in 20 examples (" in text, known(tmp_path)) == (0, True, []), text


def test_a_known_failure_runs_before_the_other_tests(tmp_path: Path) -> None:
    """With `-x` nothing else runs. The page is drawn again only if it is missing."""
    project(tmp_path, test_earlier="def test_passes(): pass")
    assert "1 failed, 1 passed" in session(tmp_path, "", "-x", "--hypothesis-seed=1")[1]
    text = session(tmp_path, "", "-x")[1]
    assert ("1 failed in" in text, "kept: " in text) == (True, True)
    shutil.rmtree(tmp_path / ".simharness/failures")
    assert "kept: " not in session(tmp_path, "", "-x")[1]
    assert list(tmp_path.glob(".simharness/failures/*/view.html"))


def test_a_corrected_property_passes(tmp_path: Path) -> None:
    assert session(tmp_path, "", "--hypothesis-seed=1")[0] == 1
    fix = "scenarios = sim.meshes(KIND, peers=1, config=dict(bug=False))"
    assert (session(tmp_path, fix)[0], known(tmp_path)) == (0, [])


@pytest.mark.nightly
def test_the_file_of_a_property_follows_its_edits(tmp_path: Path) -> None:
    assert session(tmp_path, "", "--hypothesis-seed=1")[0] == 1
    wider = "scenarios = sim.meshes(KIND, peers=1, config=dict(bug=False)) | scenarios"
    for change, expected in (
        (wider, "found earlier"),
        ("max_duration_ms = 3_000", "found earlier"),
        ("faults = sim.faults(sim.fault.PeerPause)", "does not fail in the current test"),
        ('assertions = (sim.EventCount(event_kind="Lost", max=1),)', "does not fail in the current test"),
    ):
        assert expected in session(tmp_path, change, "--sim-examples=1")[1], change


@pytest.mark.nightly
def test_a_file_that_cannot_run_repeats_its_search_despite_a_limit(tmp_path: Path) -> None:
    assert session(tmp_path, "", "--hypothesis-seed=1")[0] == 1
    change = "scenarios = sim.meshes(KIND, peers=2, config=dict(bug=True))"
    code, text = session(tmp_path, change, "--hypothesis-seed=2", "--sim-examples=1")
    assert (code, "found earlier" in text, "failed earlier: --hypothesis-seed=1 " in text) == (1, False, True), text
    assert ("cannot run: the property now has different peers" in text, "does not fail" in text) == (True, False)


def test_the_failure_of_a_planted_bug_is_known_only_with_that_bug(tmp_path: Path) -> None:
    """Its file has the bug, so it would fail each session."""
    project(tmp_path, test_planted=_RAFT)
    words = "-q", "--sim-profile=fix"
    assert run_pytest(tmp_path, *words, "--bug=vote_not_saved").returncode == 1
    assert run_pytest(tmp_path, *words).returncode == 0
    assert "found earlier" in run_pytest(tmp_path, *words, "--bug=vote_not_saved").stdout


def test_a_failure_without_a_file_repeats_its_seed(tmp_path: Path) -> None:
    """No scenario file shows an error that is no failure of a run. A session with a seed of its own repeats it too."""
    change = (
        "faults = sim.SimulationMachine.faults\n    @invariant()\n    def lucky(self):\n"
        "        assert self.now_ns >= 0\n"
        "        if '--hypothesis-seed=77' in sim.search.session_options.current().stats(self.name).options:\n"
        "            self.peers('other')"
    )
    assert session(tmp_path, change, "--hypothesis-seed=77")[0] == 1
    for options in (["--hypothesis-seed=78"], []):
        code, text = session(tmp_path, change, *options)
        assert (code, set(re.findall(r"repeats the search that failed earlier: (\S+)", text))) == (
            1,
            {"--hypothesis-seed=77"},
        )


_NIGHTLY_BUG = """
    max_examples, assertions = 3, ()

    @invariant()
    def holds(self):
        {}
        options = sim.search.session_options.current().stats(self.name).options
        profile = "nightly" if "--sim-profile=nightly" in options else "other"
        assert os.environ.get("FIXED") or not (profile == "nightly" or os.environ.get("REPLAY"))
"""


def test_an_edit_of_a_rule_does_not_hide_the_failure_of_another_profile(tmp_path: Path) -> None:
    """The file runs after any edit. If it passes, the search is repeated, and then the session's own one runs."""
    ci = "--sim-profile=ci"
    assert session(tmp_path, _NIGHTLY_BUG.format(""), "--sim-profile=nightly", "--sim-examples=5")[0] == 1
    code, text = session(tmp_path, _NIGHTLY_BUG.format("_ = 0"), ci, REPLAY="1")
    assert (code, "known:    found earlier" in text) == (1, True), text
    code, text = session(tmp_path, _NIGHTLY_BUG.format("_ = 1"), ci, "--verbosity=1")
    assert (code, bool(re.search(r"replay: +pytest .* --sim-profile=nightly --sim-examples=5", text))) == (1, True)
    code, text = session(tmp_path, _NIGHTLY_BUG.format("_ = 2"), ci, FIXED="1")
    assert (code, known(tmp_path), "in 6 examples, plus 5" in text, "is forgotten" in text) == (0, [], True, True), text


def test_a_limit_on_the_command_line_leaves_out_the_search_that_failed(tmp_path: Path) -> None:
    """The record stays until a search has its seed and its size. A session that needs no seed of its own takes that one."""
    change = _NIGHTLY_BUG.format("")
    assert session(tmp_path, change, "--sim-profile=nightly", "--hypothesis-seed=5", "--sim-examples=8")[0] == 1
    for options in (("--hypothesis-seed=5", "--sim-examples=7"), ("--hypothesis-seed=6", "--sim-seconds=1")):
        _, text = session(tmp_path, change, *options, FIXED="1")
        assert (len(known(tmp_path)), "repeats the search" in text) == (1, False), text
        assert re.search(
            r"known failure \S+ stays: .* --hypothesis-seed=5 --sim-profile=nightly --sim-examples=8", text
        )
        assert "--sim-seconds=1" in options or "in 7 examples" in text
    code, text = session(tmp_path, change, "--sim-examples=9", FIXED="1")
    assert (code, known(tmp_path), "in 9 examples" in text, "stays" in text) == (0, [], True, False), text


@pytest.mark.nightly
def test_a_search_that_is_repeated_is_not_called_skipped(tmp_path: Path) -> None:
    """The first failure is fixed, and the same search finds another one."""
    options = ("--hypothesis-seed=5", "--sim-examples=8")
    change = "assertions = (sim.EventCount(event_kind='{}', max=0),)"
    assert session(tmp_path, change.format("Other"), *options, BROKEN="1")[0] == 1
    code, text = session(tmp_path, change.format("Lost"), *options)
    assert (code, "found earlier" in text, "skipped the search" in text) == (1, False, False), text


def test_a_file_that_passes_is_not_enough(tmp_path: Path) -> None:
    """The file passes in the second session, although the bug remains. Each report names the search that finds it."""
    change, ci = (
        _NIGHTLY_BUG.format("").replace('profile == "nightly"', "_is_reached(self, profile)"),
        "--sim-profile=ci",
    )
    change += """
def _is_reached(machine, profile):
    is_first = not sim.search.session_options.current().stats(machine.name).counts.examples
    return profile == "nightly" and not (os.environ.get("MOVED") and is_first)
"""
    assert session(tmp_path, change, "--sim-profile=nightly", "--hypothesis-seed=5")[0] == 1
    for env, is_replayed in (({"REPLAY": "1"}, True), ({"MOVED": "1"}, False)):
        code, text = session(tmp_path, change, ci, "--verbosity=1", **env)
        assert (code, "known:    found earlier" in text) == (1, is_replayed), text
        assert re.search(r"replay: +pytest .* --hypothesis-seed=5 --sim-profile=nightly", text), text
    code, text = session(tmp_path, change, ci, FIXED="1")
    assert (code, known(tmp_path), "is forgotten" in text) == (0, [], True), text


_NONDETERMINISTIC = """
    scenarios = sim.meshes(KIND, peers=5, config=dict(bug=False)) | scenarios
    assertions, max_examples = (sim.EventCount(event_kind="Other", min=1),), 10

import itertools
IDS = itertools.count()

def remember_bug(self, context):
    self.has_bug = context.config["bug"] and not os.environ.get("FIXED")

Host.__init__ = remember_bug
Host.start = lambda self, now_ns: [sim.host.RecordEvent(dict(kind="Other", number={} if self.has_bug else 0))]
"""


def test_a_repeated_search_checks_determinism_like_the_original(tmp_path: Path) -> None:
    """Only the small examples differ, so the usual checks miss the bug."""
    change = _NONDETERMINISTIC.format("next(IDS)")
    assert session(tmp_path, change, "--hypothesis-seed=1", "--sim-check-determinism")[0] == 1
    code, text = session(tmp_path, change, "--hypothesis-seed=1", "--sim-examples=10")
    assert (code, "stays" in text, len(known(tmp_path))) == (0, True, 1), text
    for options in ((), ("--sim-examples=10",)):
        code, text = session(tmp_path, change, *options)
        assert (code, "two runs of one scenario differ" in text) == (1, True), text
    assert (session(tmp_path, change, FIXED="1")[0], known(tmp_path)) == (0, [])


@pytest.mark.nightly
def test_a_repeated_search_compares_its_own_largest_example(tmp_path: Path) -> None:
    """The first example depends on the process. The main search has a larger example, which does not."""
    change = _NONDETERMINISTIC.format("os.getpid()").replace("= sim.meshes", "= scenarios | sim.meshes")
    for options in (("--hypothesis-seed=1", "--sim-examples=1"), ("--hypothesis-seed=2",)):
        code, text = session(tmp_path, f"faults = sim.SimulationMachine.faults{change}", *options)
        assert (code, "two new processes give different events" in text, "warning:" in text) == (1, True, False), text
    longer = ("--hypothesis-seed=1", "--sim-examples=10")
    text = session(tmp_path, f"faults = sim.SimulationMachine.faults{change}", *longer)[1]
    assert ("stays" in text, len(known(tmp_path))) == (True, 1), text


_LATE_ERROR = """
    del max_examples

    @invariant()
    def holds(self):
        assert self.now_ns >= 0
        result = sim.search.session_options.current().stats(self.name)
        if "--hypothesis-seed=1" in result.options and result.counts.examples == 12:
            self.peers("other")
"""
_PROFILES = """
from hypothesis import settings
settings.register_profile("short", max_examples=5)
settings.register_profile("long", max_examples=20)
"""


@pytest.mark.parametrize("option", ["--hypothesis-profile=long", "--sim-seconds=60"])
@pytest.mark.nightly
def test_a_repeated_search_is_as_long_as_the_original(tmp_path: Path, option: str) -> None:
    project(tmp_path, conftest=_PROFILES)
    for options in (("--hypothesis-seed=1", option), ("--hypothesis-seed=2",)):
        code, text = session(tmp_path, _LATE_ERROR, "--hypothesis-profile=short", *options, FIXED="1")
        assert (code, "no peer has the kind other" in text) == (1, True), text


@pytest.mark.nightly
def test_a_repeated_search_keeps_snapshots_off(tmp_path: Path) -> None:
    change = _LATE_ERROR.replace(
        '"--hypothesis-seed=1" in result.options', "sim.support.run_context.process_snapshots.are_snapshots_disabled()"
    )
    for options in (("--sim-no-snapshots",), ()):
        code, text = session(tmp_path, change, *options, FIXED="1")
        assert (code, "no peer has the kind other" in text) == (1, True), text


def test_a_damaged_record_is_one_error(tmp_path: Path) -> None:
    """The file stays as it is. A property that switches its record off says that it has one."""
    assert session(tmp_path, "", "--sim-profile=fix")[0] == 1
    (path,) = known(tmp_path)
    path.write_bytes(damaged := path.read_bytes()[:100])
    code, text = session(tmp_path, FIXED="1")
    assert (code, f"file: {path.relative_to(tmp_path)}\n" in text, path.read_bytes()) == (1, True, damaged), text
    assert "known_failures.py" not in text
    seeded = "\nimport hypothesis\nNothingLost = hypothesis.seed(1)(NothingLost)"
    code, text = session(tmp_path, seeded, FIXED="1")
    assert (code, f"{path.name} did not run" in text) == (0, True), text


_EXPECTED = """
    assertions = ()

    @invariant()
    def holds(self):
        # The record is the first example, so only the search reaches the typo.
        if os.environ.get("TYPO") and sim.search.session_options.current().stats(self.name).counts.examples:
            self.typo
        assert self.now_ns < 0

import pytest
pytest.mark.xfail(raises=AssertionError)(NothingLost)
"""


def test_an_expected_failure_hides_no_other(tmp_path: Path) -> None:
    """The search runs although the record still fails, and an exception in the invariant is not its failure."""
    assert "1 xfailed" in session(tmp_path, _EXPECTED, "--hypothesis-seed=1")[1]
    before = known(tmp_path)[0].read_bytes()
    assert "1 xfailed" in session(tmp_path, _EXPECTED, "--hypothesis-seed=2")[1]
    assert known(tmp_path)[0].read_bytes() == before
    code, text = session(tmp_path, _EXPECTED, "--hypothesis-seed=2", TYPO="1")
    assert (code, "holds raises AttributeError at" in text, "found earlier" in text) == (1, True, False), text


@pytest.mark.parametrize(
    ("kind", "headline", "is_expected"),
    [
        ("event_count", "deadlock at client.py:9: peer a fails at 1 ms in paho_deadlock", True),
        ("event_count", "KeyError at paho_deadlock.py:9: peer a fails at 1 ms in paho_deadlock", False),
        ("engine_abort", "the check deadlock raised AttributeError", False),
    ],
)
def test_the_marker_of_a_public_bug_reads_no_names(kind: str, headline: str, *, is_expected: bool) -> None:
    failure = Failure(property_name="paho_deadlock", kind=kind, headline=headline, scenario=None)
    raises = known_bug(ENTRIES["paho_deadlock"].findings[0].symptom, name="").kwargs["raises"]
    assert raises.matches(PropertyFailedError(failure, headline)) == is_expected
