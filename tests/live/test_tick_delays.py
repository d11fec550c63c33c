"""How late the ticks of a live run were. A stalled process counts, even if it never runs again."""

import signal
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.live.channel import StartCommand
from simharness.live.node_handle import NodeHandle
from simharness.live.run import run_live
from simharness.live.tick_delays import TickDelays, lateness_ns
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import kinds_of
from tests.live.support import MESH, MS, head, loaded, mutation, swim

MOMENTS = st.integers(0, 30)
END_MS, PERIOD_MS = 1_500, 25
KILL_EARLY, RESTART = mutation("peer_kill", 100, 'peer = "b"'), mutation("peer_resurrect", 200, 'peer = "b"')
KILL_LATE = mutation("peer_kill", 1_300, 'peer = "b"')
PAUSE_EARLY, PAUSE_LATE = (
    mutation("peer_pause", at_ms, f'peer = "b"\nduration_ns = {2_000 * MS}') for at_ms in (50, 1_200)
)


@given(due=MOMENTS, now=MOMENTS, pauses=st.lists(st.tuples(MOMENTS, MOMENTS).map(sorted).map(tuple), max_size=3))
def test_a_tick_is_late_for_every_moment_outside_the_pauses(due: int, now: int, pauses: list[tuple[int, int]]) -> None:
    late = [moment for moment in range(due, now) if not any(start <= moment < end for start, end in pauses)]
    assert lateness_ns(due, now, pauses) == len(late)


def test_a_declared_pause_makes_no_tick_late() -> None:
    """What falls due in a pause is late from its end. A pause does not excuse the delay before it."""
    pauses = [(100, 200), (190, 300)]
    due_now_late = {
        (50, 60): 10,
        (50, 99): 49,
        (99, 310): 11,
        (150, 301): 1,
        (150, 160): 0,
        (250, 300): 0,
        (300, 305): 5,
    }
    assert {(due, now): lateness_ns(due, now, pauses) for due, now in due_now_late} == due_now_late
    assert lateness_ns(50, 60, []) == 10


def test_no_tick_is_due_while_a_peer_is_down_or_paused(tmp_path: Path) -> None:
    scenario = loaded(tmp_path, head(END_MS), swim("a"), swim("b"), MESH).scenario
    ticks = TickDelays(scenario, kinds_of(scenario, Kinds()))
    ticks.note_start("b", 200 * MS)
    ticks.note_tick("b", 227 * MS, 250 * MS)
    assert ticks.longest_ns == 2 * MS
    ticks.note_stop("b", 253 * MS)  # it halts
    ticks.note_stop("b", 900 * MS)  # it is killed
    ticks.note_start("b", 1_000 * MS)
    ticks.note_tick("b", 1_025 * MS, 1_050 * MS)
    ticks.note_pause("b", 1_030 * MS, 1_530 * MS)
    ticks.note_stop("b", END_MS * MS)
    assert ticks.longest_ns == 3 * MS


@pytest.mark.slow  # real time
@pytest.mark.parametrize(
    ("faults", "from_ms", "until_ms"),
    [
        pytest.param((), 0, END_MS, id="until the end"),
        pytest.param((KILL_LATE,), 0, 1_300, id="until its kill"),
        pytest.param((PAUSE_LATE, KILL_LATE), 0, 1_200, id="until a pause"),
        pytest.param((PAUSE_EARLY, KILL_EARLY, RESTART, KILL_LATE), 200, 1_300, id="after a kill that ended a pause"),
    ],
)
def test_a_tick_that_never_comes_is_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, faults: tuple[str, ...], from_ms: int, until_ms: int
) -> None:
    stalled: list[NodeHandle] = []
    start = NodeHandle.start

    def start_stalled(child: NodeHandle, command: StartCommand) -> None:
        if child.subject == "b" and command.instance_start_ns == from_ms * MS:
            child.signal(signal.SIGSTOP)
            stalled.append(child)
        start(child, command)

    def resume_at_the_end(now_ns: int) -> None:
        if now_ns == END_MS * MS and stalled:
            stalled.pop().signal(signal.SIGCONT)

    monkeypatch.setattr(NodeHandle, "start", start_stalled)
    scenario = loaded(tmp_path, head(END_MS), swim("a"), swim("b"), MESH, *faults)
    result = run_live(scenario, tmp_path.joinpath("out"), watch=resume_at_the_end)
    assert result.late_ns >= (until_ms - from_ms - PERIOD_MS) * MS
    assert not result.on_time
