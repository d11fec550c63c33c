"""What pytest or a signal handler raises is no failure of the system, wherever it strikes."""

import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis.stateful import rule

import simharness as sim
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.options import FIX, Options
from simharness.search.result import SearchResult
from simharness.support.errors import InputError
from tests.stateful.running import project, run_pytest

STRIKES: dict[str, Callable[[], object]] = {}
"""What happens in the host, the check and the rule."""


def strike(place: str) -> None:
    STRIKES.get(place, lambda: None)()


class Host:
    def __init__(self, context: Any) -> None:
        pass

    def recv(self, message: Any, now_ns: int) -> Iterator[Any]:
        if isinstance(message, sim.host.Command):
            strike("host")
            yield sim.host.Answer(message.id, None)


KIND = sim.JsonKind(f"{__name__}:KIND", Host)


def checked(trace: Any) -> sim.CheckResult:
    strike("check")
    return sim.CheckResult(1, [])


class _Asks(sim.SimulationMachine):
    scenarios = sim.meshes(KIND, peers=1)
    faults = sim.faults()
    assertions = (sim.check(checked),)
    max_duration_ms, max_steps, max_examples = 100, 3, 20

    @rule()
    def ask(self) -> None:
        strike("rule")
        assert self.call("a", "ask").outcome == "ok"


def search(error: type[BaseException]) -> SearchResult:
    with session_options.using(Options(profile=FIX)) as session, pytest.raises(error):
        _Asks.TestCase().runTest()
    return session.stats(_Asks.name)


@pytest.fixture(autouse=True)
def _restore() -> Iterator[None]:
    handler = signal.getsignal(signal.SIGUSR1)
    yield
    STRIKES.clear()
    signal.signal(signal.SIGUSR1, handler)


@pytest.mark.parametrize("place", ["host", "check", "rule"])
@pytest.mark.parametrize("error", [pytest.fail.Exception, SystemExit, TimeoutError])
def test_the_exception_of_a_signal_handler_reaches_the_caller(place: str, error: type[BaseException]) -> None:
    calls = []

    def handler(number: int, _frame: object) -> None:
        calls.append(number)
        raise error("too late")

    signal.signal(signal.SIGUSR1, handler)
    STRIKES[place] = lambda: signal.raise_signal(signal.SIGUSR1)
    assert (search(error).failures, len(calls)) == ({}, 1)
    assert signal.getsignal(signal.SIGUSR1) is handler


@pytest.mark.parametrize("place", ["host", "check", "rule"])
@pytest.mark.parametrize("name", ["skip", "xfail", "exit"])
def test_an_outcome_of_pytest_ends_the_search_at_once(place: str, name: str) -> None:
    calls, function = [], getattr(pytest, name)

    def end() -> None:
        calls.append(name)
        function("enough")

    STRIKES[place] = end
    assert (search(function.Exception).failures, len(calls)) == ({}, 1)


@pytest.mark.parametrize(
    ("place", "function", "error"),
    [
        ("host", pytest.fail, PropertyFailedError),
        ("host", sys.exit, PropertyFailedError),
        ("rule", pytest.fail, PropertyFailedError),
        ("rule", sys.exit, SystemExit),
        ("check", pytest.fail, InputError),
    ],
)
def test_code_that_fails_or_exits_by_itself_still_fails(place: str, function: Any, error: type[BaseException]) -> None:
    STRIKES[place] = lambda: function("wrong")
    search(error)


_SERVICE_TEST = """
import os, signal, pytest
import simharness as sim
from simharness.processes.shared.process_protocol import Channel

system = sim.system(api=sim.service("python api.py", ready="up", executable={executable}))

@pytest.fixture(autouse=True)
def alarm_in_the_wait_for_a_peer(monkeypatch):
    def receive(self, real=Channel.receive):
        if "up" in heard:
            heard.clear()
            signal.raise_signal(signal.SIGALRM)
        data = real(self)
        heard.extend(["up"] if b"now" in data else [])
        return data

    heard = []
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("Timeout from the alarm"))
    monkeypatch.setattr(Channel, "receive", receive)

@sim.test(system)
def test_correct(world):
    print("now")
"""


@pytest.mark.slow
@pytest.mark.parametrize("executable", [False, True])
def test_an_alarm_in_the_wait_for_a_peer_saves_nothing(tmp_path: Path, executable: bool) -> None:
    project(
        tmp_path, test_x=_SERVICE_TEST.format(executable=executable), api="import time; print('up'); time.sleep(999)"
    )
    done = run_pytest(tmp_path)
    assert (done.returncode, "Failed: Timeout from the alarm" in done.stdout) == (1, True), done.stdout
    assert "EngineAbort" not in done.stdout
    assert not [path for path in tmp_path.glob(".simharness/**/*.*") if path.suffix in {".toml", ".json"}]
