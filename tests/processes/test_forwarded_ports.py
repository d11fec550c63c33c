"""A peer reaches the `forwarded_ports` of other peers on its own machine."""

import pytest

from simharness.support.errors import UnavailableError
from tests.processes.apps import forwarding
from tests.processes.executable.support import python, run, scenario_of, what_is_missing

PROGRAM = {"entry": forwarding.__name__}


@pytest.mark.slow
@pytest.mark.parametrize(
    "config",
    [PROGRAM, pytest.param(python("-S", forwarding.__file__), marks=pytest.mark.slow)],
    ids=["program", "executable"],
)
def test_a_client_sees_the_address_that_it_has_asked_for(config: dict[str, object]) -> None:
    if "command" in config and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)
    ran = run({"b": config, "a": config | {"forwarded_ports": {"b": [80, 81]}}})
    assert ran.printed() == [
        "HI 127.0.0.1 ('127.0.0.1', 80)",
        "HI ::1 ('::1', 80)",
        "ECONNREFUSED",
        "ECONNREFUSED",
        "EADDRINUSE",
    ]


@pytest.mark.parametrize(
    ("ports", "rule"), [({"a": [80]}, "id of another peer"), ({"b": [80], "c": [80]}, "already forwarded to b")]
)
def test_a_port_leads_to_one_other_peer(ports: dict[str, list[int]], rule: str) -> None:
    with pytest.raises(AssertionError, match=rule):
        scenario_of({"a": PROGRAM | {"forwarded_ports": ports}, "b": PROGRAM, "c": PROGRAM})
