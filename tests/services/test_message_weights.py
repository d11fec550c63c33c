"""The names and weights by which faults follow messages (rulings SV3 and SV7)."""

import socket

import simharness as sim
from simharness.properties._hypothesis import draw_from
from simharness.services.message_weights import FULL_WEIGHT, MessageWeights
from simharness.services.scenarios import scenarios_of


def divisors(*lines: str) -> list[int]:
    """Return the full weight divided by that of each message, which is written as `SENDER RECEIVER WORDS`."""
    weights, messages = MessageWeights(), [line.split(" ", 2) for line in lines]
    return [FULL_WEIGHT // weights.weigh(a, b, f"{a} sends {b}: {words}") for a, b, words in messages]


def test_writes_and_their_replies_outweigh_reads() -> None:
    handshake = "api db user", "db api ready"
    read = "api db SELECT posts", "db api title"
    write = "api db Xinsert INTO", "db api INSERT", "api db ROLLBACK", "db api ROLLBACK"
    assert divisors(*handshake, *read, *write) == [1, 16, 16, 16, 1, 1, 16, 16]


def test_a_request_to_another_peer_counts_in_any_protocol() -> None:
    """A server that answers two clients in turn does not call another peer."""
    assert divisors("a x one", "a x two", "a y three", "b y four", "y a five", "y b six") == [1, 16, 1, 1, 16, 16]


def test_polling_loses_its_weight() -> None:
    assert divisors(*["worker redis RPOP jobs"] * 4) == [1, 2, 3, 4]


def test_a_block_may_begin_with_a_reply() -> None:
    lines = "redis worker OK", "worker redis LREM", "redis worker one", "worker redis GET", "redis worker two"
    assert divisors(*lines)[1:] == [1, 1, 16, 16]


def test_the_client_is_the_peer_that_sends_the_requests() -> None:
    weights = MessageWeights()
    weights.weigh("api", "db", "api sends db: SELECT")
    weights.weigh("db", "api", "db sends api: name")
    assert weights.client_of("api", "db") == weights.client_of("db", "api") == "api"


@sim.test(sim.system(store=sim.service("python -m tests.services.apps.terse", ready=80)))
def sends_two_commands(world):
    with world.faults(), socket.create_connection(("store", 80)) as connection:
        for command in (b"PING", b"INCR"):
            connection.sendall(command)
            connection.recv(100)


def test_a_reply_without_words_is_named_by_its_request() -> None:
    """SV3. Otherwise a saved fault would move to another reply when the code gets one more request."""
    ((scenario, _),) = draw_from(scenarios_of(sends_two_commands.service_test, {}), ())
    kinds = [event.kind for event in sim.simulate(scenario).trace.events if event.kind.startswith("store sends")]
    assert kinds == ["store sends test: reply to PING", "store sends test: reply to INCR"]
