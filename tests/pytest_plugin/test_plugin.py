"""The plugin in a user's own project: no conftest of ours, sessions run in processes of their own."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from importlib import import_module
from pkgutil import walk_packages
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import find

import simharness
from simharness import meshes
from simharness.pytest_plugin import search_options
from simharness.report.replay_commands import look_lines, replay_lines
from simharness.search.failure_paths import folder
from simharness.search.failures import Failure
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.support.process_state import ended_by_signals
from tests.stateful.running import REPO, STREAM_PROPERTY, project, pytest_command, run_pytest

HEADER = "# x\n#\n# reproduces: nothing\n# expected: {}\n# extends: none\n\n"
SCENARIO = """
name = "two"
seed = 1
duration_ns = 1_000_000_000
assertions = [{{ kind = "event_count", event_kind = "EchoReceived", max = {} }}]
[default_tick]
period_ns = 100_000_000
[default_link]
latency_ns = 1_000_000
jitter_stddev_ns = 0
loss_prob_ppm = 0
reorder_prob_ppm = 0
bandwidth_bps = 1_000_000_000
cold_dial_penalty_ns = 0
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 1_000_000_000
[[peers]]
id = "a"
kind = "echo"
initial_state = "ready"
[[peers]]
id = "b"
kind = "echo"
initial_state = "ready"
[[meshes]]
"""


@pytest.fixture(scope="module")
def failing(tmp_path_factory):
    """A project whose property fails, and what its session printed."""
    place = project(tmp_path_factory.mktemp("failing"), test_gap=STREAM_PROPERTY)
    return place, run_pytest(place, "-v", "--hypothesis-seed=1")


@pytest.mark.slow
def test_the_terminal_lists_what_led_to_a_failure(failing):
    """It is the list of the page: a time, a peer and what happened."""
    assert re.search(r"what led to it:\n *\d+\.\d{3} s  \w", failing[1].stdout)


@pytest.mark.slow
@pytest.mark.spec("§10.5", "Property failures replay exactly")
def test_the_text_alone_replays_a_failure(failing):
    """Scenario path, one `simharness run` line, one pytest line: the folder is there, and the pytest line fails the same way."""
    place, session = failing
    assert session.returncode == 1, session.stdout + session.stderr
    folder = re.search(r"scenario: (\S+)/scenario\.toml", session.stdout).group(1)
    assert sorted(path.name for path in (place / folder).iterdir()) == [
        "bundle",
        "report.md",
        "scenario.toml",
        "view.html",
    ]
    assert f"simharness run {folder}/scenario.toml" in session.stdout
    line = re.search(r"replay: +pytest (.*)", session.stdout).group(1)
    assert line == "test_gap.py::TestNoGap::runTest --hypothesis-seed=1 --sim-profile=dev"
    before = (place / folder / "scenario.toml").read_bytes()
    rows = (place / ".simharness/properties/no_gap.ndjson").read_text().splitlines()
    shutil.rmtree(place / ".simharness/known")  # as on another machine
    again = run_pytest(place, "-v", *line.split())
    assert again.returncode == 1
    assert (place / folder / "scenario.toml").read_bytes() == before
    assert re.search(r"no_gap +Fail +\d+ +1 +\d+ +.*loss_burst \d+", again.stdout)
    assert {json.loads(row)["outcome"] for row in rows} == {"Pass", "Fail"}


CHECK = """
from simharness import CheckResult, SimulationMachine, check, meshes

@check
def nothing_heard(run):
    \"\"\"Nobody
    hears anything.

    More.
    \"\"\"
    return CheckResult(1, run.of_kind("EchoReceived"))

class Quiet(SimulationMachine):
    scenarios = meshes("echo", peers=2)
    assertions = (nothing_heard,)
    max_duration_ms, max_steps, max_examples = 3_000, 8, 5

TestQuiet = Quiet.TestCase
"""


@pytest.mark.slow
def test_a_check_of_ones_own_is_in_the_file_of_its_failure(tmp_path):
    """The report says the claim and when it broke first; `simharness run` judges the file by the same check."""
    place = project(tmp_path, test_quiet=CHECK)
    session = run_pytest(place, "-q", "--hypothesis-seed=1")
    (folder,) = place.glob(".simharness/failures/*")
    report = folder.joinpath("report.md").read_text()
    for text in (report, session.stdout):
        assert "claim: Nobody hears anything." in text
    file = folder.joinpath("scenario.toml")
    assert 'kind = "test_quiet:nothing_heard"' in file.read_text()
    lines = [json.loads(line) for line in folder.joinpath("bundle/events.ndjson").read_text().splitlines()]
    broken = [line["virtual_time_ns"] for line in lines if line["event"]["kind"] == "EchoReceived"]
    at_ms, rest = divmod(min(broken), 1_000_000)
    assert f"is Fail at {at_ms}{f'.{rest:06d}' if rest else ''} ms in quiet" in report
    command = [sys.executable, "-m", "simharness", "run", str(file.relative_to(place)), "--out", "again"]
    again = subprocess.run(
        command, cwd=place, env={**os.environ, "PYTHONPATH": str(REPO)}, capture_output=True, text=True, check=False
    )
    assert again.returncode == 1, again.stdout + again.stderr
    assert "test_quiet:nothing_heard" in again.stdout


def test_a_divergence_has_no_replay_line():
    """Two runs that differ: the search finds it again, with every option that it had; the file is run, and run again."""
    scenario = find(meshes("echo", peers=2), lambda _: True)
    failure = Failure(
        property_name="p", kind="nondeterminism", headline="h", scenario=scenario, test_id="t.py::T::runTest"
    )
    session = Session(Options(seed=1, twice=True))
    assert replay_lines(failure, session) == (
        "pytest t.py::T::runTest --hypothesis-seed=1 --sim-profile=dev --sim-check-determinism",
    )
    run, again = look_lines(failure, session)
    assert run == f"simharness run {folder(failure, session)}/scenario.toml --out {folder(failure, session)}/bundle"
    assert again == f"simharness replay {folder(failure, session)}/bundle"
    assert "# expected: pass-now" in failure.toml()
    shown = msgspec.structs.replace(failure, kind="event_count")
    assert look_lines(shown, session) == (f"{folder(shown, session)}/view.html",)
    assert replay_lines(shown, session)[0].startswith("simharness run ")


@pytest.mark.slow
def test_the_file_is_a_test_of_its_own(failing):
    """The written scenario says of itself that it fails, so running it as a test passes until the bug is fixed."""
    place, session = failing
    folder = re.search(r"scenario: (\S+)/scenario\.toml", session.stdout).group(1)
    place.joinpath("conftest.py").write_text(
        "from simharness.stateful.strategies import use_kind\n"
        "from tests.stateful.toy import StreamKind\nuse_kind(StreamKind())\n"
    )
    done = run_pytest(place, "-q", f"{folder}/scenario.toml")
    assert done.returncode == 0, done.stdout
    assert "1 xfailed" in done.stdout
    place.joinpath("conftest.py").unlink()


@pytest.mark.slow
def test_scenario_files_are_judged_by_their_header(tmp_path):
    """`pytest scenarios/`: each expectation met and missed, a missing header refused with file and line; other TOML ignored."""
    folder = project(tmp_path, test_none="").joinpath("scenarios")
    folder.mkdir()
    tmp_path.joinpath("other.toml").write_text("x = 1\n")
    files = {
        "passes": HEADER.format("pass-now") + SCENARIO.format(100),
        "fails": HEADER.format("pass-now") + SCENARIO.format(1),
        "known": HEADER.format("fail-until-fix") + SCENARIO.format(1),
        "fixed": HEADER.format("fail-until-fix") + SCENARIO.format(100),
        "study": HEADER.format("sensitivity-study\n# counter: event:EchoReceived") + SCENARIO.format(100),
        "vain": HEADER.format("sensitivity-study\n# counter: drop:lossy") + SCENARIO.format(100),
        "headless": SCENARIO.format(100),
        "broken": HEADER.format("pass-now") + SCENARIO.format(-1),
    }
    for name, text in files.items():
        folder.joinpath(f"{name}.toml").write_text(text)
    options = ("-q", "-rA", "--continue-on-collection-errors", "-o", "simharness_scenarios=scenarios")
    done = run_pytest(tmp_path, *options)
    named = {
        name: word
        for word, name in re.findall(r"^(PASSED|XFAIL|FAILED|ERROR) scenarios/(\w+)\.toml", done.stdout, re.MULTILINE)
    }
    assert named == {
        "passes": "PASSED",
        "known": "XFAIL",
        "study": "PASSED",
        "fails": "FAILED",
        "fixed": "FAILED",
        "vain": "FAILED",
        "broken": "FAILED",
        "headless": "ERROR",
    }, done.stdout
    assert (
        "field: line 1\nrule: the comment block that opens a scenario lacks its line `# reproduces: ...`" in done.stdout
    )
    assert "expected: pass-now; 1 of 1 verdicts are not Pass" in done.stdout
    assert "If the bug is fixed, change the line to `# expected: pass-now`" in done.stdout
    assert "counter drop:lossy is zero: the study shows nothing" in done.stdout
    assert "field: assertions[0].max" in done.stdout
    assert "Traceback" not in done.stdout
    assert "simharness run .simharness/failures/" in done.stdout


@pytest.mark.slow
def test_a_failure_is_shown_where_nothing_can_be_written(tmp_path):
    """A file takes the place of a read-only or full disk: each failure as ever, each with one line about what was not written."""
    text = CHECK.replace("max_examples = 3_000, 8, 5", "max_examples = 1_000, 2, 1")
    place = project(tmp_path, test_quiet=text)
    place.joinpath("fails.toml").write_text(HEADER.format("pass-now") + SCENARIO.format(1))
    done = run_pytest(place, "-q", "-W", "error", "--sim-artefacts=pytest.ini/x", "test_quiet.py", "fails.toml")
    assert "2 failed" in done.stdout, done.stdout + done.stderr
    assert "nothing_heard() is Fail at" in done.stdout
    assert "event_count(event_kind=EchoReceived, max=1) is Fail at" in done.stdout
    assert len(re.findall(r"^not written: .*: Not a directory", done.stdout, re.MULTILINE)) == 2


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("--sim-profile=", "'' is unknown; choose from fix, dev, ci, nightly"),
        ("--sim-profile=quick", "'quick' is unknown; choose from fix, dev, ci, nightly"),
        ("--sim-option=swim.profile=old", "unknown swim.profile 'old'; choose from current, deployed"),
        ("--bug=B1", "unknown bug 'B1'; choose from "),
    ],
)
def test_an_unknown_name_is_one_clear_error(option, expected):
    """Bad input: the choices are named."""
    name, _, value = option.removeprefix("--").partition("=")
    given = {f"simharness_{name.replace('-', '_')}": value if name == "sim-profile" else [value]}
    config = SimpleNamespace(getoption=lambda asked, default=None: given.get(asked, default))
    with pytest.raises(pytest.UsageError, match=re.escape(f"--{name}: {expected}")):
        search_options.read_options(config)


@pytest.mark.slow
def test_an_unknown_name_ends_the_session_before_anything_runs(tmp_path):
    """Bad input: exit code of a usage error, one line, no traceback."""
    done = run_pytest(project(tmp_path), "--bug=B1")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert done.stderr.strip().splitlines()[-1].startswith("ERROR: --bug: unknown bug 'B1'; ")
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("workers", ["0", pytest.param("2", marks=pytest.mark.slow)])
@pytest.mark.slow
def test_a_machine_that_cannot_be_run_is_refused_where_it_stands(tmp_path, workers):
    """No peers, an unknown counter: collection errors with file and line, under workers too."""
    text = STREAM_PROPERTY + (
        "class NoPeers(SimulationMachine):\n    assertions = NoGap.assertions\n\n\n"
        "class NoCounter(NoGap):\n    requires = ('lossburst',)\n\n\n"
        "TestNoPeers, TestNoCounter = NoPeers.TestCase, NoCounter.TestCase\n"
    )
    place = project(tmp_path, test_bad=text)
    done = run_pytest(place, "-q", "-n", workers)
    assert done.returncode != 0
    assert "test_bad.py:17: NoPeers has no peers: set `scenarios`" in done.stdout, done.stdout
    assert "unknown counter 'lossburst'; choose from partition" in done.stdout


VACUOUS = """
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.bounds import MessageSizeBounded
from simharness import SimulationMachine, meshes, faults, fault

class Silent(SimulationMachine):
    scenarios = meshes(peers=2, config={"targets": []})
    faults = faults(fault.LossBurst, fault.Restart)
    requires = ("event:EchoReceived",)
    assertions = (EventCount(event_kind="EchoReceived", max=0),)
    max_duration_ms, max_steps, max_examples = 1_000, 20, 15

class Unsure(Silent):
    assertions = (MessageSizeBounded(message_kind="Ping", max_bytes=1),)

TestSilent, TestUnsure = Silent.TestCase, Unsure.TestCase
"""


@pytest.mark.parametrize("workers", ["0", pytest.param("2", marks=pytest.mark.slow)])
@pytest.mark.slow
def test_vacuous_properties_fail(tmp_path, workers):
    """An assertion that judged nothing fails the property. Faults without effect and missing events are named."""
    place = project(tmp_path, test_vacuous=VACUOUS, test_same_names=VACUOUS)
    done = run_pytest(place, "-q", "-n", workers, "--sim-fail-unreached")
    assert "4 failed" in done.stdout
    assert "unsure: every verdict of message_size_bounded(message_kind=Ping) is Inconclusive: " in done.stdout
    assert "silent: no loss_burst had an effect, no host recorded EchoReceived. Run more examples" in done.stdout


@pytest.mark.slow
def test_properties_of_one_name_share_no_file(tmp_path):
    """pytest-randomly#327: two modules define a property of one name; each has its own verdicts, and its own row in the table."""
    place = project(tmp_path, test_vacuous=VACUOUS, test_same_names=VACUOUS)
    done = run_pytest(place, "-v", "-k", "TestSilent")
    files = sorted(path.name for path in (place / ".simharness/properties").iterdir())
    assert len(files) == 2
    assert all(re.fullmatch(r"silent-[0-9a-f]{6}\.ndjson", name) for name in files)
    assert len(re.findall(r"^ +silent +Pass +15 ", done.stdout, re.MULTILINE)) == 2


@pytest.mark.slow
def test_a_silent_counter_fails_only_when_coverage_is_asked_for(tmp_path):
    """`--sim-fail-unreached` turns a batch that passed into a failed one; without it the batch passes."""
    place = project(tmp_path, test_vacuous=VACUOUS)
    assert run_pytest(place, "-q", "-k", "TestSilent").returncode == 0
    done = run_pytest(place, "-q", "-k", "TestSilent", "--sim-fail-unreached")
    assert "1 failed" in done.stdout
    assert done.returncode == 1


@pytest.mark.slow
def test_the_fixture_runs_a_scenario(tmp_path):
    """`scenario(path)` loads, runs in memory, and gives records, verdicts and digest; `--swim-*` options reach it."""
    body = (
        "def test_it(scenario):\n    played = scenario('s.toml')\n"
        "    assert [v.outcome for v in played.verdicts] == ['Pass']\n    assert played.records and len(played.digest) == 64\n"
    )
    place = project(tmp_path, test_fixture=body)
    place.joinpath("s.toml").write_text(SCENARIO.format(100))
    place.joinpath("scenarios").mkdir()
    done = run_pytest(place, "-q", "-o", "simharness_scenarios=scenarios")
    assert "1 passed" in done.stdout, done.stdout


@pytest.mark.slow
def test_everything_can_be_imported():
    """Every module of the package loads where every extra is installed, but those of PyTorch."""
    for module in walk_packages(simharness.__path__, "simharness."):
        if not module.name.endswith(".__main__") and ".pytorch.guest." not in module.name:
            import_module(module.name)


SLOW = """
import time
from contextlib import contextmanager
from simharness.report import artefacts
{property}

class Slow(NoGap):
    pass

TestSlow = Slow.TestCase
real = artefacts.writing_folder

@contextmanager
def slowly(final, files):
    with real(final, files) as folder:
        yield folder
        if "Slow" in final.name and folder.joinpath("bundle").exists():
            print("writing", flush=True)
            time.sleep(60)

artefacts.writing_folder = slowly
"""


def test_sigterm_interrupts_while_a_report_is_written():
    """And at no other time: the handler is gone afterwards, so that it reaches no other test."""
    with pytest.raises(KeyboardInterrupt), ended_by_signals():
        signal.raise_signal(signal.SIGTERM)
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


WITHOUT_LINES = """
def interrupt():
    raise KeyboardInterrupt

def test_it():
    interrupt.__code__ = interrupt.__code__.replace(co_linetable=bytes([255] * 9))  # 255 stands for "no location"
    interrupt()
"""


@pytest.mark.slow
def test_an_interrupt_between_two_lines_does_not_crash_pytest(tmp_path):
    place = project(tmp_path, test_lines=WITHOUT_LINES)
    command = pytest_command("--sim-examples=1")
    done = subprocess.run(command, cwd=place, env={"PYTHONPATH": str(REPO)}, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (pytest.ExitCode.INTERRUPTED, b"")


@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_session_leaves_nothing_half_written(tmp_path, how):
    """Ctrl-C and SIGTERM: the folder that was finished stays whole, the other has only its scenarios, no temporary file is left."""
    place = project(tmp_path, test_slow=SLOW.format(property=STREAM_PROPERTY))
    process = subprocess.Popen(
        pytest_command("-s", "-q"),
        cwd=place,
        env={"PYTHONPATH": str(REPO), "PATH": "/usr/bin:/bin"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    for line in process.stdout:
        if "writing" in line:
            break
    time.sleep(0.1)
    process.send_signal(how)
    process.communicate(timeout=60)
    left = sorted(path.relative_to(place).as_posix() for path in (place / ".simharness").rglob("*"))
    names = [path for path in left if re.fullmatch(r"\.simharness/failures/[^/]+", path)]
    whole, first = names
    assert f"{whole}/bundle/verdicts.json" in left
    files = [path.removeprefix(f"{first}/") for path in left if path.startswith(f"{first}/")]
    assert files == ["report.md", "scenario.toml", "smaller.toml"]
    assert not [path for path in left if "partial" in path or path.endswith(".fresh")]


ABSENT = """
from simharness import EventCount, SimulationMachine, meshes
from simharness.checks import EventRate
from tests.stateful.toy import StreamKind


class Echoes(SimulationMachine):
    scenarios = meshes("echo", peers=2)
    assertions = (
        EventCount(event_kind="EchoRecieved", max=3),
        EventRate(event_kind="Spread", window_ns=100, max_per_window=3),
        EventCount(event_kind="EchoFailed", max=0),
        EventCount(event_kind="DropOnSend", max=0),
    )
    max_duration_ms = 1_000
    max_examples = 2


class Streams(Echoes):
    scenarios = meshes(StreamKind(), peers=2)
    assertions = (EventCount(event_kind="Gap", max=0), EventCount(event_kind="Got", max=900), EventCount(event_kind="Gop", max=0))


TestEchoes, TestStreams = Echoes.TestCase, Streams.TestCase
"""


@pytest.mark.slow
def test_a_pass_by_absence_says_so_once(tmp_path):
    """Below the table, once a property, for a kind that nobody records or that no host says it does; else nothing."""
    done = run_pytest(project(tmp_path, test_absent=ABSENT), "-q", "-n", "0", "test_absent.py")
    assert "1 failed, 1 passed" in done.stdout, done.stdout + done.stderr
    said = [line for line in done.stdout.splitlines() if "occurred at all" in line]
    assert said == [
        "simharness: echoes: no EchoRecieved occurred at all: was EchoReceived meant?",
        "simharness: echoes: no Spread occurred at all, and no host of this scenario records such a thing",
        "simharness: streams: no Gap occurred at all: is that how it is spelt?",
        "simharness: streams: no Gop occurred at all: was Got meant?",
    ]
