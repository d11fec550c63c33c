"""The search of a service test, with the decorators of Hypothesis and the arguments of pytest."""

import os
import re
import subprocess
import sys
from itertools import islice
from unittest import mock

import pytest
from hypothesis import reproduce_failure
from hypothesis import strategies as st

import simharness as sim
from simharness.report.failure_text import InconclusiveSearchError, PropertyFailedError
from simharness.report.vacuity_text import describe_missed_goals
from simharness.search import session_options
from simharness.search.coverage.goals import EFFECT
from simharness.search.options import FIX, Options
from simharness.search.settings import SettingError
from simharness.services.faults.planned_example import PlannedExample
from simharness.simulator.engine.execution import Limits
from simharness.support.errors import RefusedError
from tests.documents import ROOT, block, play
from tests.services.apps import cases
from tests.services.random_runs import random_runs


def run_on(system) -> None:
    with mock.patch.object(cases, "temporary", sim.test(system)(cases.get), create=True) as test:
        test()


@pytest.fixture(autouse=True)
def _session_without_files():
    with session_options.using(Options()):
        yield


@pytest.mark.slow
def test_arguments_shrink_with_the_faults() -> None:
    """The timeout stays."""
    with pytest.raises(PropertyFailedError) as raised:
        cases.adds_twice()
    scenario = raised.value.failure.scenario
    assert scenario.test.arguments == {"paths": "['add']"}
    assert (
        len(
            [
                fault
                for fault in scenario.triggered
                if not isinstance(fault.mutation, sim.fault.Heal | sim.fault.PeerResurrect)
            ]
        )
        == 1
    )
    assert (scenario.mutations, scenario.duration_ns) == ((), 180 * sim.NS_PER_S)


@pytest.mark.slow
@pytest.mark.nightly
def test_faults_stay_in_their_blocks() -> None:
    """After a block, each service answers at the first attempt. The file of an example repeats its run."""
    faults = 0
    for run in islice(random_runs(cases.has_faults_only_in_blocks), 25):
        assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]
        assert run.scenario.test.arguments["number"] != "2"
        assert sim.simulate(run.scenario).digest == run.digest
        ready = [event.at_ns for event in run.trace.of_kind("ServiceReady") if event.event["service"] == "stub"]
        blocks = list(zip([event.at_ns for event in run.trace.of_kind("FaultsBegan")], ready[1:], strict=True))
        for mutation in [record.mutation for record in run.records if hasattr(record, "mutation")]:
            if isinstance(mutation, sim.fault.Stall) and mutation.peer == "test":
                continue  # it lasts to the end of the run, and only blocks let the function stall
            faults += 1
            assert any(began <= mutation.at_ns <= mutation.over_ns() <= ended for began, ended in blocks)
    assert faults > 10


@pytest.mark.slow
def test_an_explicit_example_runs_first() -> None:
    with pytest.raises(PropertyFailedError, match="123456 < 10"):
        cases.fails_its_example()


def search_of(test, **options):
    """Return the statistics of a search in a new session, and its failure."""
    with session_options.using(Options(seed=0, **options)) as session:
        try:
            test()
        except PropertyFailedError as error:
            return session.stats(test.__name__), error.failure
        except InconclusiveSearchError:
            assert session.stats(test.__name__).is_vacuous
        return session.stats(test.__name__), None


@pytest.mark.slow
def test_a_search_needs_no_state_machine() -> None:
    code = "from tests.services.apps import cases; cases.takes_a_fixture(value={'size': [1.5]}); import sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert [name in done.stdout.split() for name in ("simharness.services.search", "simharness.stateful.machine")] == [
        True,
        False,
    ]


@pytest.mark.slow
def test_a_rejected_example_is_counted_and_not_judged() -> None:
    stats, failure = search_of(cases.rejects_zero, examples=1)
    assert (failure, stats.counts.examples, stats.counts.abandoned > 0, stats.counts.outcomes["Inconclusive"]) == (
        None,
        1,
        True,
        0,
    )


@pytest.mark.slow
def test_an_example_that_exceeds_its_limit_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.services.search._LIMITS", Limits(dispatches=3, pending=None))
    _, failure = search_of(cases.sends_one_request, profile=FIX)
    assert (failure.kind, failure.limits.dispatches) == ("engine_abort", 3)


@pytest.mark.parametrize(
    ("options", "message"),
    [({"replicas": 3}, r"api.replicas: is 3 here, but 1 in"), ({"faults": False}, "api.faults: is False here")],
)
def test_a_system_that_differs_in_the_peer_is_refused(options, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHELL_ONLY", "")
    monkeypatch.setattr(cases, "reads_the_shell", cases.with_options(**options))
    with pytest.raises(sim.errors.InputError, match=message):
        cases.reads_the_shell()


@pytest.mark.parametrize("test", [cases.skips, cases.skips_in_a_thread])
def test_the_function_may_skip(test) -> None:
    with pytest.raises(pytest.skip.Exception, match="not today"):
        test()


@pytest.mark.slow
def test_faults_have_no_effect_in_blocks_without_work() -> None:
    """One block is empty, and the work of the other does not touch the service that it hits."""
    stats, failure = search_of(cases.works_beside_its_blocks)
    assert (failure, stats.fault_list.examples_with_effect, stats.goals[EFFECT]) == (None, 0, False)
    (line,) = describe_missed_goals(stats.goals, stats.counts.examples)
    assert line.startswith("no `world.faults` block had work")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "error"),
    [
        (cases.skips_beside_an_error, "ZeroDivisionError"),
        (cases.skips_after_an_error_of_a_thread, "ZeroDivisionError"),
        (cases.skips_in_a_thread_after_a_broken_claim, "must never occur"),
    ],
)
def test_a_skip_does_not_hide_the_error_of_another_call(test, error: str) -> None:
    with pytest.raises((PropertyFailedError, pytest.skip.Exception), match=error):
        test()


@pytest.mark.slow
def test_an_exit_is_not_repeated_and_keeps_its_status() -> None:
    with pytest.raises(pytest.exit.Exception) as raised:
        cases.exits_in_a_retry()
    assert raised.value.returncode == 7


@pytest.mark.slow
@pytest.mark.parametrize("command", ["python app.py", "python -m app"])
def test_modules_beside_the_test_win_over_those_of_the_working_directory(command: str, tmp_path) -> None:
    for folder, claim in ((tmp_path, "False"), (tmp_path / "inner", "world.logs('app') == ['inner']")):
        folder.mkdir(exist_ok=True)
        folder.joinpath("app.py").write_text(f"print({folder.name!r})", "utf-8")
        test = f"@sim.test(sim.system(app=sim.service({command!r})))\ndef test_app(world):\n    assert {claim}"
        folder.joinpath("test_app.py").write_text(f"import simharness as sim\n{test}", "utf-8")
    words = [sys.executable, "-m", "pytest", "inner/test_app.py", "--sim-examples=1"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
def test_a_plain_fixture_crosses_into_the_peer() -> None:
    cases.takes_a_fixture(value={"size": [1.5]})


@pytest.mark.parametrize("value", [len, object()])
def test_another_fixture_is_refused_by_name(value) -> None:
    with pytest.raises(sim.errors.InputError, match=r"\(value\): .*cannot be passed to the test peer"):
        cases.takes_a_fixture(value=value)


def test_a_strategy_of_other_values_is_refused_before_the_search() -> None:
    test = sim.test(cases.ONE, path=st.lists(st.none() | st.functions()))(cases.takes_a_path)
    with mock.patch.object(cases, "temporary", test, create=True), pytest.raises(sim.errors.InputError) as raised:
        test.searchable()
    assert "cannot be imported" in str(raised.value)


@pytest.mark.slow
def test_the_function_draws_with_data_and_its_file_repeats_the_values() -> None:
    with pytest.raises(PropertyFailedError, match=r"Draw 2 \(odd\): \d+") as raised:
        cases.draws_with_data()
    assert sim.simulate(raised.value.failure.scenario).digest == raised.value.failure.digest


@pytest.mark.parametrize(
    ("declare", "message"),
    [
        (lambda: sim.service(""), "must be a command"),
        (lambda: sim.service("a 'b"), "No closing quotation"),
        (lambda: sim.service("a", ready=True), "sim.service(ready): must"),
        (lambda: sim.service("a", replicas=0), "sim.service(replicas): must"),
        (lambda: sim.service("a", restart="never"), "'on-failure', 'always', 'no'"),
        (lambda: sim.redis(executable="False"), "(executable): must be True or False, not 'False'"),
        (lambda: sim.service("a", depends_on="b"), "Did you mean after"),
        (lambda: sim.system(a="python -m a"), "the result of `sim.service"),
        (lambda: sim.system(test=sim.service("a")), "are reserved"),
        (lambda: sim.system(a=sim.service("a", after="b")), "not 'b'"),
        (lambda: sim.system(a=sim.service("a", after="b"), b=sim.service("b", after="a")), "has a cycle"),
        (lambda: sim.test(sim.redis()), "the result of `sim.system"),
        (lambda: sim.test(cases.ONE)(lambda world: None)(), "top level of the module"),  # noqa: PLW0108  # delays it
        (cases.is_wrapped, "below `@sim.test`"),
        (lambda: sim.test(cases.ONE, size=sim.ints(1, 2))(cases.get), "has no parameter size"),
        (lambda: sim.test(cases.ONE, host=3)(cases.get), "needs a strategy for host"),
        (lambda: run_on(sim.system(a=sim.service("no-such-command"))), "there is no command"),
        (
            lambda: run_on(sim.system(a=sim.service("python -m no_such"))),
            "a.command: there is no module",
        ),
        (lambda: run_on(sim.system(a=cases.counter(env_file="none"))), "NAME=value lines"),
    ],
)
def test_bad_input_gets_one_clear_error(declare, message: str) -> None:
    with pytest.raises(RefusedError, match=re.escape(message)):
        declare()


def test_a_missing_server_says_how_to_install_it() -> None:
    system = sim.system(db=sim.service("no-such-server", install="apt install it"))
    with pytest.raises(sim.extension.OperationalError, match="To install it: apt install it"):
        run_on(system)


@pytest.mark.slow
@pytest.mark.nightly
def test_the_starter_finds_its_bug_and_passes_without_it(tmp_path) -> None:
    """The file of the failure agrees with pytest, before and after the fix."""
    play(block("docs/reference/service_tests.md", "play", "new").text, tmp_path)
    project, environment = tmp_path / "bank", {**os.environ, "PYTHONPATH": str(ROOT)}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", *words]
        return subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)

    failed = run("pytest", "-q", "--hypothesis-seed=0", "--sim-examples=500")
    assert failed.returncode == 1, failed.stdout
    assert "assert 2 == 1" in failed.stdout
    (file,) = map(str, project.glob(".simharness/failures/*/scenario.toml"))
    assert run("simharness", "run", file).returncode == 1

    wallet = project / "bank" / "wallet.py"
    wallet.write_text(wallet.read_text("utf-8").replace("(id text,", "(id text primary key,"), "utf-8")
    assert run("simharness", "run", file).returncode == 0
    assert run("pytest", "-q", "--hypothesis-seed=1", "--sim-examples=30").returncode == 0


def test_a_blob_is_refused_with_the_remedy() -> None:
    test = reproduce_failure("6.0", b"AA==")(sim.test(cases.ONE, path=st.none())(cases.takes_a_path))
    with mock.patch.object(cases, "temporary", test, create=True), pytest.raises(SettingError, match="simharness run"):
        test()


@pytest.mark.slow
def test_arguments_do_not_depend_on_the_imported_modules(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hypothesis likes to draw the constants of local modules, and a worker has imported other ones than pytest."""
    test = sim.test(cases.ONE, path=st.lists(st.text(), min_size=10))(cases.takes_a_path)
    monkeypatch.setattr(cases, "temporary", test, raising=False)
    searchable = test.searchable()
    monkeypatch.delattr("hypothesis.internal.conjecture.providers._get_local_constants")
    planned_examples = [PlannedExample(str(seed), str(seed)) for seed in range(10)]
    assert [*map(searchable.draw, planned_examples)] == [*map(searchable.draw, planned_examples)]


def test_strategies_without_a_value_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.services.search._MAX_DRAWS", 3)
    monkeypatch.setattr(cases, "temporary", sim.test(cases.ONE, path=st.nothing())(cases.takes_a_path), raising=False)
    with pytest.raises(sim.errors.InputError, match="no arguments in 3 attempts"):
        cases.temporary()


def test_a_search_that_rejects_each_example_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.services.search._MIN_REJECTED", 2)
    monkeypatch.setattr("simharness.services.search._EARLY_REJECTED_FACTOR", 2)
    with session_options.using(Options(examples=1)):
        with pytest.raises(sim.errors.InputError, match="rejected 4 of 4 examples"):
            cases.rejects_all()
        with pytest.raises(sim.errors.InputError, match="rejected 2 of 2 examples"):
            cases.rejects_after_its_faults()
