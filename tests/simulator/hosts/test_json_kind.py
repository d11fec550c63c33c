"""A host needs a class with `__init__` and `recv`; `JsonKind` adds the rest."""

import json
from typing import Any

import pytest
from hypothesis import find
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.search.session_options import KINDS
from simharness.simulator.hosts.kind import JsonKind
from simharness.simulator.run import simulate
from simharness.support.errors import InputError

JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.text(max_size=9),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)


class Echo:
    """Sends each message back, and counts."""

    def __init__(self, context: Any) -> None:
        self.context, self.seen, self.names, self.ratio, self.mixed = context, 0, ["a"], 0.5, {"x": [1.5]}

    def recv(self, message: Any, now_ns: int) -> list[Any]:
        self.seen += 1
        return [sim.host.Send("b", message.message)] if isinstance(message, sim.host.Received) else []


KIND = JsonKind("tests.simulator.hosts.test_json_kind:KIND", Echo)


class TestEcho(sim.extension.HostKindConformance):
    """The suite that every kind passes."""

    kind = KIND

    def messages(self) -> Any:
        return JSON


def test_the_state_is_what_json_can_express() -> None:
    """No context, no float; `recv` changes it."""
    host = TestEcho().build()
    host.recv(sim.host.TimerFired(1), 5)
    assert json.loads(host.snapshot()) == {"seen": 1, "names": ["a"], "id": host.id, "kind_tag": KIND.kind_tag}


@pytest.mark.parametrize(
    ("message", "tag"), [({"kind": "vote", "term": 1}, "vote"), ({"kind": 1}, "message"), ([1], "message")]
)
def test_the_field_kind_is_the_type_of_a_message(message: Any, tag: str) -> None:
    """So faults can hit one type of message."""
    assert KIND.encode(message).tag == tag


def test_event_kinds_are_known_only_if_they_are_given() -> None:
    """Without them no name of an event is called misspelt."""
    assert KIND.event_kinds is None
    assert JsonKind("x", Echo, event_kinds=["Seen"]).event_kinds == ("Seen",)


def test_a_host_cannot_call_something_else_its_id() -> None:
    """The engine needs `id`; overwriting a counter of that name would break the host later."""

    class Counts:
        def __init__(self, context: Any) -> None:
            self.id = 0

    class TestCounts(TestEcho):
        kind = JsonKind("x", Counts)

    with pytest.raises(ValueError, match="rename your attribute"):
        TestCounts().build()


@pytest.mark.parametrize("message", ["\ud800", {1, 2}])
def test_a_message_that_cannot_be_sent_is_refused(message: Any) -> None:
    """At the sender, so that the run names the host."""
    with pytest.raises((TypeError, ValueError)):
        KIND.encode(message)


class Greeter:
    """Sends its name to the other peers, and records what it gets."""

    def __init__(self, context: Any) -> None:
        self.name, self.peers = context.host_id, [peer.id for peer in context.peers]

    def start(self, now_ns: int) -> list[Any]:
        return [sim.host.Send(peer, self.name) for peer in self.peers if peer != self.name]

    def recv(self, message: Any, now_ns: int) -> list[Any]:
        return [sim.host.RecordEvent({"kind": "Got", "names": [message.message, message.sender]})]


@pytest.mark.parametrize("topology", [sim.meshes, sim.strategies.relayed])
def test_a_message_names_its_sender(topology: Any) -> None:
    """The sender is the peer that sent it, not the relay that passed it on."""
    scenario = find(topology(JsonKind("greeter", Greeter), peers=3), lambda _: True)
    run = simulate(replace(scenario, duration_ns=10**9), KINDS)
    names = [line.event["names"] for line in run.trace.events if line.kind == "Got"]
    assert sorted(names) == [[peer, peer] for peer in "aabbcc"]


def test_the_class_of_a_host_is_told_to_get_a_kind() -> None:
    with pytest.raises(InputError, match=rf'ECHO = sim.JsonKind\("{__name__}:ECHO", Echo\)'):
        find(sim.meshes({Echo: 2}), lambda _: True)
    with pytest.raises(InputError, match="give an instance of it"):
        find(sim.meshes({JsonKind: 2}), lambda _: True)
