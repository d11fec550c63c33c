"""The names and weights by which faults follow messages (rulings SV3 and SV7)."""

import socket

import simharness as sim
from simharness.model.interactions import INTERACTION, Interaction, Site, interaction_of
from simharness.properties._hypothesis import draw_from
from simharness.services.message_weights import FULL_WEIGHT, MessageWeights
from simharness.services.scenarios import scenarios_of


def divisors(*lines: str) -> list[int]:
    """Return the full weight divided by that of each interaction, which is written as `PEER TYPE OTHER SUMMARY WRITES`."""
    weights = MessageWeights()
    interactions = [
        Interaction(
            site=Site(service=peer, type=type_, other=other, summary=summary),
            peer=peer,
            other_peer=other,
            connection=1,
            writes=writes,
        )
        for peer, type_, other, summary, writes in map(str.split, lines)
    ]
    return [FULL_WEIGHT // weights.weigh(interaction) for interaction in interactions]


def test_writes_and_their_replies_outweigh_reads() -> None:
    handshake = "api connect db port no", "api request db start no", "db reply api start no"
    read = "api request db SELECT no", "db reply api SELECT no"
    write = "api request db INSERT yes", "db reply api INSERT yes"
    assert divisors(*handshake, *read, *write) == [16, 1, 16, 16, 16, 1, 1]


def test_a_protocol_without_a_reader_gets_no_fewer_faults() -> None:
    assert divisors("a request x one unknown", "x reply a one unknown", "a request x two unknown") == [1, 1, 1]


def test_a_read_counts_if_it_goes_to_another_peer_than_before() -> None:
    """A server that answers two clients in turn does not call another peer."""
    requests = "a request x one no", "a request x two no", "a request y three no", "b request y four no"
    assert divisors(*requests, "y reply a three no", "y reply b four no") == [1, 16, 1, 1, 16, 16]


def test_polling_loses_its_weight() -> None:
    assert divisors(*["worker request redis RPOP yes"] * 4) == [1, 2, 3, 4]


@sim.test(sim.system(store=sim.service("python -m tests.services.apps.terse", ready=80)))
def sends_two_commands(world):
    with world.faults(), socket.create_connection(("store", 80)) as connection:
        for command in (b"PING", b"INCR"):
            connection.sendall(command)
            connection.recv(100)


def test_a_reply_is_named_by_its_request() -> None:
    """SV3. Otherwise a saved fault would move to another reply when the code gets one more request."""
    ((scenario, _),) = draw_from(scenarios_of(sends_two_commands.service_test, {}), ())
    visits = [interaction_of(event.event) for event in sim.simulate(scenario).trace.of_kind(INTERACTION)]
    assert [str(visit.site) for visit in visits] == [
        "test to store: connect to port 80",
        *("test to store: PING", "store to test: reply to PING"),
        *("test to store: INCR", "store to test: reply to INCR"),
    ]
    assert {(visit.client, visit.connection) for visit in visits} == {("test", visits[0].connection)}
