"""First and last call of a host, hosts without ticks, two clocks, the end of a process."""

from collections.abc import Sequence
from typing import Any

import pytest

from simharness.simulator.engine.engine import Engine
from simharness.simulator.hosts.host import (
    Action,
    Halt,
    HostContext,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    TimerFired,
)
from simharness.simulator.scenario.faults.notices import ProcessExited, TerminationRequested
from simharness.simulator.scenario.faults.peers import (
    ClockDrift,
    ClockOffset,
    PeerKill,
    PeerPause,
    PeerResurrect,
    ProcessExit,
    ProcessSignal,
)
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.errors import EngineAbort
from tests.simulator.engine.scripted import MS, ConstantNetwork, Log, ScriptedKind, disks_of, scenario


class ServerHost:
    """Asks for one timer at its start and records each call; it has no `tick`."""

    kind_tag = "scripted"

    def __init__(self, context: HostContext, calls: list[tuple[str, int, str]], wrong: str) -> None:
        self.id, self._clock, self._instance = context.host_id, context.clock, context.instance
        self._calls, self._wrong = calls, wrong

    def _note(self, what: str) -> list[Action]:
        self._calls.append((self.id, self._instance, what))
        clock = self._clock
        return [RecordEvent({"kind": what, "now_ns": clock.now_ns, "wall_ns": clock.wall_ns})]

    def start(self, now_ns: int) -> Sequence[Action]:
        return [*self._note("start"), ScheduleTimer(now_ns + 40 * MS, 1)]

    def recv(self, message: Any, now_ns: int) -> Sequence[Action]:
        assert now_ns == self._clock.now_ns
        match message:
            case ProcessExited():
                return [*self._note("exited"), Halt()]
            case TerminationRequested():
                return self._note("terminated")
            case TimerFired():
                if self._wrong == self.id:
                    raise KeyboardInterrupt if self.id == "c" else ValueError("no")
                return [*self._note("timer"), Send("b" if self.id == "a" else "a", b"x")]
            case Received():
                return self._note("message")
        return []

    def close(self) -> None:
        self._note("close")
        if self._wrong == f"close {self.id}":
            raise ValueError("cannot close")

    def snapshot(self) -> bytes:
        return b"{}"


class ServerKind(ScriptedKind):
    """Hosts without ticks."""

    ticks = False
    accepts = (*ScriptedKind.accepts, ProcessExit, ProcessSignal)

    def __init__(self, wrong: str = "") -> None:
        super().__init__(lambda *_: ())
        self.calls: list[tuple[str, int, str]] = []
        self._wrong = wrong

    def new(self, context: HostContext) -> Any:
        return ServerHost(context, self.calls, self._wrong)


def build(kind: ServerKind, *mutations: Mutation, ids: str = "ab") -> tuple[Engine, Log]:
    log, script = Log(), scenario(*ids, period_ns=0, mutations=mutations)
    kinds = {"scripted": kind}
    return Engine(script, network=ConstantNetwork(), kinds=kinds, disks=disks_of(script), sink=log), log


def calls_of(*mutations: Mutation, peer: str = "a") -> list[tuple[int, str]]:
    """Return (instance, call) of one host in a run."""
    kind = ServerKind()
    build(kind, *mutations)[0].run()
    return [(instance, what) for host, instance, what in kind.calls if host == peer]


def test_a_host_without_ticks_starts_and_ends() -> None:
    """`start` comes first, at time 0, `close` last; nothing is ticked in between."""
    assert calls_of() == [(0, "start"), (0, "timer"), (0, "message"), (0, "close")]


@pytest.mark.parametrize("preserve", [True, False])
def test_a_killed_host_is_closed_and_built_anew(preserve: bool) -> None:
    """A closed instance is never called again, whatever `preserve_state` says."""
    back = PeerResurrect(at_ns=20 * MS, peer="a", preserve_state=preserve)
    calls = calls_of(PeerKill(at_ns=10 * MS, peer="a"), back)
    assert calls == [(0, "start"), (0, "close"), (1, "start"), (1, "message"), (1, "timer"), (1, "close")]


def test_the_end_of_a_process_leaves_its_machine() -> None:
    """After `Halt` the host still receives; a resurrection closes it and starts another."""
    exit_, back = ProcessExit(at_ns=10 * MS, peer="a"), PeerResurrect(at_ns=50 * MS, peer="a")
    calls = calls_of(exit_, ProcessSignal(at_ns=20 * MS, peer="a"), back)
    first = [(0, "start"), (0, "exited"), (0, "terminated"), (0, "timer"), (0, "message"), (0, "close")]
    assert calls == [*first, (1, "start"), (1, "timer"), (1, "close")]


def test_a_paused_process_hears_a_signal_when_it_goes_on() -> None:
    """As with every envelope."""
    log = build(
        ServerKind(), PeerPause(at_ns=5 * MS, peer="a", duration_ns=7 * MS), ProcessSignal(at_ns=6 * MS, peer="a")
    )
    log[0].run()
    assert [at for at, _ in log[1].of_kind("terminated")] == [12 * MS]


def test_only_a_kind_that_lists_them_takes_them() -> None:
    """Past the loader it aborts."""
    kind = ServerKind()
    kind.accepts = ScriptedKind.accepts
    with pytest.raises(EngineAbort, match="ProcessExitOnWrongKind"):
        build(kind, ProcessExit(at_ns=1, peer="a"))[0].run()


@pytest.mark.parametrize(
    ("wrong", "error"),
    [("a", EngineAbort), ("c", KeyboardInterrupt), ("close a", EngineAbort), ("close b", EngineAbort)],
)
def test_every_host_is_closed_however_a_run_ends(wrong: str, error: type[BaseException]) -> None:
    """After an exception, after Ctrl-C, and after another host that cannot be closed; each once."""
    kind = ServerKind(wrong)
    engine, _ = build(kind, ids="abc")
    with pytest.raises(error):
        engine.run()
    engine.close()
    assert [host for host, _, what in kind.calls if what == "close"] == ["a", "b", "c"]
    assert wrong == "c" or (engine.termination is not None and engine.termination.reason == "aborted")


def test_a_run_that_is_given_up_can_be_closed() -> None:
    """A run that is driven step by step may never come to its end."""
    kind = ServerKind()
    engine, _ = build(kind)
    engine.run_until(10 * MS)
    assert "close" not in [what for _, _, what in kind.calls]
    engine.close()
    assert [host for host, _, what in kind.calls if what == "close"] == ["a", "b"]


def test_clock_faults_move_the_wall_clock_only() -> None:
    """Timeouts never jump; the wall clock shows offset and drift, and only on its own machine."""
    faults = (
        ClockOffset(at_ns=10 * MS, peer="a", offset_ns=-3 * MS),
        ClockDrift(at_ns=20 * MS, peer="a", drift_ppm=1_000),
    )
    engine, log = build(ServerKind(), *faults)
    engine.run()
    shown = {host: event for at, host, _, event in log.lines() if event["kind"] == "timer"}
    assert shown["a"] == {"kind": "timer", "now_ns": 40 * MS, "wall_ns": 37 * MS + 20 * MS // 1_000}
    assert shown["b"] == {"kind": "timer", "now_ns": 40 * MS, "wall_ns": 40 * MS}


def test_a_kind_that_needs_ticks_needs_a_period() -> None:
    """The loader refuses it; the engine says so too."""
    script, kinds = scenario("a", period_ns=0), {"scripted": ScriptedKind(lambda *_: ())}
    with pytest.raises(EngineAbort, match="no-tick-period: host a"):
        Engine(script, network=ConstantNetwork(), kinds=kinds, disks=disks_of(script), sink=Log())
