"""A rule cannot read the state of a program."""

import pytest

from simharness.processes.program.host import ProgramHost
from simharness.stateful.read_only import Hosts
from simharness.support.errors import InputError
from tests.stateful.test_read_only import State


def test_the_host_of_a_program_is_closed():
    """It counts as running. Its methods would talk to the process."""
    hosts = Hosts({"a": ProgramHost.__new__(ProgramHost)})
    assert ("a" in hosts, isinstance(hosts["a"], State)) == (True, False)
    with pytest.raises(InputError, match="runs in another process"):
        hosts["a"].last_events(0, is_killed=True)
