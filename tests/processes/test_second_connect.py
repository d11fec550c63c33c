"""A second `connect` to another machine tells how the first one ended. The probes compare the same with Linux, on one machine."""

import pytest

from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.support.errors import UnavailableError
from tests.processes.apps import connecting
from tests.processes.executable.support import python, run, what_is_missing
from tests.processes.running import S


@pytest.mark.parametrize(
    "config",
    [{"entry": connecting.__name__}, pytest.param(python("-S", connecting.__file__), marks=pytest.mark.slow)],
    ids=["program", "executable"],
)
def test_refused_connected_and_timed_out(config: dict[str, object]) -> None:
    if "command" in config and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)
    ran = run({"a": config, "b": config}, seconds=200, mutations=(PeerKill(at_ns=2 * S, peer="b"),))
    assert ran.printed() == [
        "EINPROGRESS EALREADY ECONNREFUSED EINPROGRESS",
        "EINPROGRESS EALREADY 0 EISCONN",
        "EINPROGRESS EALREADY ETIMEDOUT EINPROGRESS",
    ]
