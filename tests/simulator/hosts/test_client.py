"""`Client`: its outcomes are true under loss, redirects and restarts, if the servers keep the contract."""

import pytest

import simharness as sim
from simharness.cli.commands.new_command import project_files
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.network import MessageLoss
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from tests.documents import block
from tests.simulator.hosts.nodes import MS, context_of, run_of


class Careless(sim.Node):
    """The peer `a` is the leader. It executes each request that arrives."""

    def __init__(self, context):
        super().__init__(context)
        self.value = None

    def on_get(self, sender, request):
        if self.id != "a":
            self.redirect(request, "a")
        else:
            self.execute(request)

    on_put = on_get

    def execute(self, request):
        if request["call"] == "put":
            self.value = request["argument"]
        self.reply(request, self.value if request["call"] == "get" else None)


class Server(Careless):
    """It keeps the contract: each write takes effect once."""

    def __init__(self, context):
        super().__init__(context)
        self.executed = {}

    def execute(self, request):
        last = self.executed.get(request["client"], 0)
        if request["number"] > last or request["call"] == "get":
            self.executed[request["client"]] = max(last, request["number"])
            super().execute(request)
        elif request["number"] == last:
            self.reply(request)


class Retrying(sim.Client):
    retry_ns = 400 * MS
    timeout_ns = 2_000 * MS
    reads = ("get",)


class Busy(Retrying):
    workload = ("get", "put")


def command(at_ms, peer, call, argument=None):
    return GiveCommand(at_ns=at_ms * MS, peer=peer, call=call, argument=argument)


def ends(run):
    return [(e.event["type"], e.event.get("result")) for e in run.of_kind("Operation") if e.event["type"] != "invoke"]


def test_commands_wait_in_order_and_find_the_leader():
    """Most requests go to another server first."""
    commands = [command(0, "x", call, value) for value in (1, 2, 3) for call in ("put", "get")]
    run = run_of({"a": Server, "b": Server, "c": Server, "x": sim.Client}, *commands)
    assert ends(run) == [("ok", result) for result in (None, 1, None, 2, None, 3)]


@pytest.mark.parametrize(("client", "of_get"), [(sim.Client, "unknown"), (Retrying, "fail")])
def test_only_a_declared_read_fails_at_its_timeout(client, of_get):
    """Any other call may still take effect."""
    mutations = PeerKill(at_ns=0, peer="a"), command(1, "x", "put", 1), command(1, "x", "get")
    assert ends(run_of({"a": Server, "x": client}, *mutations, duration_ms=5_000)) == [
        ("unknown", None),
        (of_get, None),
    ]


@pytest.mark.parametrize(
    ("server", "client", "outcome", "is_linearizable"),
    [(Server, Retrying, "ok", True), (Careless, Retrying, "ok", False), (Careless, sim.Client, "unknown", True)],
)
def test_a_write_whose_reply_is_lost(server, client, outcome, is_linearizable):
    """Another client sees the write and replaces it. A server that executes the retry brings the old value back."""
    loss = MessageLoss(at_ns=0, duration_ns=50 * MS, message_kind="reply")
    others = command(100, "y", "get"), command(150, "y", "put", 2), command(800, "y", "get")
    run = run_of({"a": server, "x": client, "y": client}, loss, command(1, "x", "put", 1), *others, duration_ms=2_000)
    assert [event.event["type"] for event in run.of_kind("Operation") if event.host == "x"] == ["invoke", outcome]
    assert (not sim.linearizable(run).violations) == is_linearizable


def test_a_restarted_client_ignores_a_reply_to_its_earlier_instance():
    """The reply to the put arrives while the new instance waits for a get."""
    restart = PeerKill(at_ns=2 * MS, peer="x"), PeerResurrect(at_ns=3 * MS, peer="x")
    run = run_of({"a": Server, "x": sim.Client}, command(1, "x", "put", 1), *restart, command(15, "x", "get"))
    assert [event.at_ns // MS for event in run.of_kind("Operation") if event.event["type"] == "ok"] == [35]


@pytest.mark.parametrize(("ticks_ms", "outcome"), [((), "fail"), ((400,), "unknown")])
def test_a_refusal_after_a_retry_is_unknown(ticks_ms, outcome):
    """Another server may execute the first copy."""
    client = Retrying(context_of({"x": "client", "a": "server"}))
    client.recv(sim.host.Command(7, "put"), 0)
    for tick_ms in ticks_ms:
        client.tick(tick_ms * MS)
    refusal = sim.host.Received({"kind": "reply", "number": 1, "outcome": "fail"}, "a")
    assert client.recv(refusal, 450 * MS) == [sim.host.Answer(7, None, outcome)]


def test_a_workload_and_commands_are_one_history():
    """Each value of the workload is written once."""
    run = run_of({"a": Server, "b": Server, "x": Busy, "y": Busy}, command(500, "x", "put", -1), duration_ms=4_000)
    written = [event.event["argument"] for event in run.of_kind("Operation") if event.event.get("call") == "put"]
    assert -1 in written
    assert len(set(written)) == len(written) > 5
    result = sim.linearizable(run)
    assert (result.checked > 15, result.violations) == (True, [])


def test_a_client_needs_a_server():
    """It would have no peer to ask."""
    with pytest.raises(ValueError, match="the client x has no server"):
        sim.Client(context_of({"x": "client", "y": "client"}))


def test_the_client_of_the_documentation():
    """It keeps the server of a new project busy, on both keys."""
    names = {}
    store = project_files("my_project")["my_project/store.py"]
    exec(store + block("docs/reference/hosts.md", "test", "client").text, names)  # noqa: S102  # the page's own code
    run = run_of({"a": names["Server"], "x": names["Busy"]}, duration_ms=3_000)
    assert {event.event.get("key") for event in run.of_kind("Operation")} == {"x", "y", None}
    assert {outcome for outcome, _ in ends(run)} == {"ok"}
