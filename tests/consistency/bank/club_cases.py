"""Service tests of `club.py`. Most of them are meant to fail; `test_consistency.py` runs them."""

from contextlib import closing
from http.client import HTTPConnection

import pytest

import simharness as sim

CLUB = sim.system(web=sim.service("python club.py", ready=80))
WITH_PRINTER = sim.system(
    web=sim.service("python club.py", ready=80, private_sqlite="club.db"),
    printer=sim.service("python club.py", ready=80, private_sqlite="club.db", faults=False),
)


def send(request, connection=None):
    connection = connection or HTTPConnection("web")
    connection.request(*request.split())
    with closing(connection.getresponse()) as response:
        return response.read().decode()


@pytest.mark.parametrize("handler", ["one_time_link", "sign_up", "renew"])
@sim.test(CLUB)
def test_one_request(world, handler):
    with world.check_consistency(settle_seconds=1, faults=False):
        send(f"POST /{handler}")


@sim.test(CLUB)
def test_dependent_pair(world):
    with world.check_consistency(settle_seconds=1, faults=False):
        for _ in range(2):
            send(f"POST /pay/{send('POST /order')}")


@sim.test(CLUB)
def test_read_skew(world):
    with world.check_consistency(settle_seconds=1, faults=False):
        send("POST /give_days")
        send("GET /total_days")


@sim.test(CLUB)
def test_accepts_one_path(world):
    with world.check_consistency(settle_seconds=1, faults=False):
        send("POST /view")


@pytest.mark.parametrize("handler", ["private", "search"])
@sim.test(CLUB)
def test_second_request_does_nothing(world, handler):
    with world.check_consistency(settle_seconds=1, faults=False, allow_no_effect=["POST /search"]):
        send("POST /give_days")
        send(f"POST /{handler}")


@sim.test(CLUB)
def test_observe_after_keep_alive(world):
    connection = HTTPConnection("web")

    def observe():
        try:
            return send("GET /search", connection)
        except ConnectionError:
            connection.close()  # as a connection pool does
            raise

    with world.check_consistency(settle_seconds=2, faults=False, observe=observe):
        send("POST /give_days")


@pytest.mark.parametrize(
    "handler", ["give_days_in_a_script", "commit_then_file", "commit_then_message", "file_then_message"]
)
@sim.test(WITH_PRINTER)
def test_two_writes(world, handler):
    def observe():
        return {host: send("GET /has_card", HTTPConnection(host)) for host in ("web", "printer")}

    with world.check_consistency(settle_seconds=1, races=False, observe=observe):
        send(f"POST /{handler}")
