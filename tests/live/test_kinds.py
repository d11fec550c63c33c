"""Live runs of kinds other than SWIM: with and without ticks, with a disk that outlives its process."""

from pathlib import Path

import pytest

from simharness.live.run import run_live
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from tests.live.support import MESH, MS, head, mutation

pytestmark = pytest.mark.slow  # real time

HOSTS = '''
import simharness as sim


class Counter:
    """Counts its starts on its disk, and greets the other peer after each."""

    def __init__(self, context):
        self._other = next(peer.id for peer in context.peers if peer.id != context.host_id)
        self._disk = context.disk

    def start(self, now_ns):
        starts = int(self._disk.read("starts")) + 1 if "starts" in self._disk.list() else 1
        self._disk.write("starts", b"%d" % starts)
        started = sim.host.RecordEvent({"kind": "Started", "starts": starts})
        return [started, sim.host.Send(self._other, {"kind": "hello", "starts": starts})]

    def recv(self, message, now_ns):
        if isinstance(message, sim.host.Received):
            assert message.sender == self._other
            return [sim.host.RecordEvent({"kind": "Greeted", "starts": message.message["starts"]})]
        return []


KIND = sim.JsonKind("counting_hosts:KIND", Counter)
'''


def peer(peer_id: str) -> str:
    """Return a peer of the kind above."""
    return f'[[peers]]\nid = "{peer_id}"\nkind = "counting_hosts:KIND"\n'


def test_a_kind_of_ones_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A host without ticks is started, killed and started again, and finds what it has written."""
    monkeypatch.chdir(tmp_path)
    tmp_path.joinpath("counting_hosts.py").write_text(HOSTS)
    tmp_path.joinpath("count.toml").write_text(
        head(1_500)
        + peer("a")
        + peer("b")
        + MESH
        + mutation("peer_kill", 400, 'peer = "a"')
        + mutation("peer_resurrect", 800, 'peer = "a"')
    )
    result = run_live(load("count.toml", Kinds()), Path("out"))
    events = [line for line in Bundle(result.bundle).events() if line.kind_tag == "counting_hosts:KIND"]
    assert [line.event["starts"] for line in events if line.event["kind"] == "Started" and line.host_id == "a"] == [
        1,
        2,
    ]
    assert [line.event["starts"] for line in events if line.event["kind"] == "Greeted" and line.host_id == "b"] == [
        1,
        2,
    ]


def test_raft(tmp_path: Path) -> None:
    """Servers that tick elect one leader, over real sockets."""
    result = run_live(load("scenarios/raft/healthy.toml", Kinds()), tmp_path / "out")
    assert [verdict.outcome for verdict in result.verdicts] == ["Pass"]
    messages = list(Bundle(result.bundle).messages())
    assert {message.outcome for message in messages} <= {"delivered", "in_flight"}
    assert {"RequestVote", "AppendEntries"} <= {message.type_tag for message in messages}
    assert result.termination.at_ns == 10_000 * MS
