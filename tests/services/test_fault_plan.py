"""Sites, their outcomes, and the plan that tries them (rulings SV3 and SV7)."""

import socket

import simharness as sim
from simharness.model.interactions import INTERACTION, interaction_of
from simharness.properties._hypothesis import draw_from
from simharness.services.scenarios import scenarios_of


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
