"""`Node`: handlers, timers, the order of actions, and its errors."""

import json

import pytest

import simharness as sim
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.disks import DiskCrash
from simharness.simulator.scenario.faults.network import MessageLoss
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.stateful.read_only import read_only
from simharness.support.errors import InputError
from tests.documents import block
from tests.simulator.hosts.nodes import MS, context_of, run_of


def events(run, kind):
    return [(event.at_ns // MS, event.host, *list(event.event.values())[1:]) for event in run.of_kind(kind)]


def command(call, at_ms=0):
    return GiveCommand(at_ns=at_ms * MS, peer="a", call=call)


class Pinger(sim.Node):
    def __init__(self, context):
        super().__init__(context)
        self.seen = []

    def do_ping(self, command):
        self.broadcast("ping", number=command.id, seen=self.seen)
        self.seen.append("later")

    def on_ping(self, sender, number, seen):
        self.record("Pinged", by=sender, seen=seen)
        self.send(sender, "pong", number=number)

    def on_pong(self, sender, number):
        self.answer(number, sender)


def test_messages_and_commands_reach_their_handlers():
    """A message holds its fields as they were at `send`, although the handler changes them afterwards."""
    run = run_of({"a": Pinger, "b": Pinger}, command("ping"))
    assert events(run, "Pinged") == [(10, "b", "a", [])]
    assert events(run, "Operation")[-1] == (20, "a", "ok", "command 0", "b")


class Timed(sim.Node):
    def __init__(self, context):
        super().__init__(context)
        self.after(30 * MS, self.record, "Once")

    def on_start(self):
        self.after(40 * MS, self.record, "Never").cancel()
        self.after(500 * MS, self.every(200 * MS, self.record, "Beat").cancel)


def test_timers_fire_repeat_and_are_cancelled():
    """`__init__` may set a timer too."""
    run = run_of({"a": Timed})
    assert [events(run, kind) for kind in ("Once", "Never", "Beat")] == [[(30, "a")], [], [(200, "a"), (400, "a")]]


def test_a_restart_ends_timers_unless_it_preserves_the_state():
    """A preserved timer that was due while the peer was down fires at the first tick."""
    for preserve_state, beats_ms in ((False, [450, 650]), (True, [350])):
        restart = PeerResurrect(at_ns=250 * MS, peer="a", preserve_state=preserve_state)
        run = run_of({"a": Timed}, PeerKill(at_ns=100 * MS, peer="a"), restart)
        assert [at_ms for at_ms, _ in events(run, "Beat")] == beats_ms


class Writer(sim.Node):
    def do_write(self, command):
        for number in range(3):
            self.disk.write("log", b"x", append=True)
            self.record("Written", number=number)


def test_actions_before_a_crash_take_effect():
    """The third write crashes the host."""
    run = run_of({"a": Writer}, DiskCrash(at_ns=0, peer="a", nth=3, duration_ns=100 * MS), command("write", 1))
    assert events(run, "Written") == [(1, "a", 0), (1, "a", 1)]
    assert run.of_kind("CallInterrupted")


class Mistaken(sim.Node):
    def on_returns(self, sender):
        return [sim.host.Send(sender, "lost")]

    def on_yields(self, sender):
        yield sim.host.Send(sender, "lost")

    def on_waits(self, sender):
        self.after(0.5, self.on_tick)

    def on_renames(self, sender):
        self.send(sender, "one", kind="other")


@pytest.mark.parametrize(
    ("message", "error"),
    [
        (sim.host.Received({"kind": "vote", "term": 1}, "b"), r"from b; define `on_vote\(self, sender, term\)`"),
        (sim.host.Received("psst", "b"), "has no `kind`"),
        (sim.host.Received({"kind": "start"}, "b"), "`on_start` handles no messages"),
        (sim.host.Received({"kind": "returns"}, "b"), "Mistaken.on_returns returns a value of type list"),
        (sim.host.Received({"kind": "yields"}, "b"), "of type generator, which nothing uses"),
        (sim.host.Received({"kind": "waits"}, "b"), "integer number of nanoseconds"),
        (sim.host.Received({"kind": "renames"}, "b"), "rename the field"),
        (sim.host.Command(0, "put"), r"define `do_put\(self, command\)`"),
        (sim.host.SlowedDown(200), "define `handle_notice"),
    ],
)
def test_nothing_is_dropped_silently(message, error):
    """The error says what to write."""
    with pytest.raises((TypeError, ValueError), match=error):
        Mistaken(context_of({"a": "mistaken"})).recv(message, 0)


def test_a_subclass_cannot_break_the_base_class():
    """Both mistakes would lose actions."""
    with pytest.raises(TypeError, match=r"defines `tick`.*define `on_tick`"):
        type("Ticking", (sim.Node,), {"tick": lambda self, now_ns: []})
    forgetful = type("Forgetful", (sim.Node,), {"__init__": lambda self, context: None})
    with pytest.raises(TypeError, match=r"must call `super\(\).__init__\(context\)`"):
        forgetful(None).start(0)


def test_snapshots_and_views_show_the_state_of_the_subclass():
    """A view can neither send nor set a timer."""
    node = Pinger(context_of({"a": "pinger"}))
    assert json.loads(node.snapshot()) == {"id": "a", "kind_tag": "pinger", "seen": []}
    view = read_only(node)
    assert (view.seen, view.now_ns, view.peer_ids()) == ([], 0, ["a"])
    for change in (lambda: view.send("b", "ping"), lambda: view.after(1, print)):
        with pytest.raises(InputError, match="changes the state of a host"):
            change()


def test_the_replicas_of_the_documentation():
    """The primary sends its value again after a loss, and answers when both backups have it."""
    names = {}
    exec(block("docs/reference/hosts.md", "test", "replicas").text, names)  # noqa: S102  # the page's own code
    loss = MessageLoss(at_ns=0, duration_ns=50 * MS, message_kind="copy")
    run = run_of(dict.fromkeys("abc", names["Replica"]), loss, command("put", 1))
    assert events(run, "Replicated") == [(221, "a", 1)]
    assert events(run, "Operation")[-1][:3] == (221, "a", "ok")
