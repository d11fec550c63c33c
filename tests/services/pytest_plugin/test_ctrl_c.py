"""Ctrl-C during the setup of a service loses nothing."""

import pytest

from simharness.support.errors import UnavailableError
from tests.processes.executable.support import what_is_missing
from tests.pytest_plugin.test_ctrl_c import interrupt, service_project

pytestmark = pytest.mark.slow


def test_an_interrupted_set_up_keeps_only_its_finished_steps(tmp_path):
    if reason := what_is_missing((), ()):
        raise UnavailableError(reason)
    place = service_project(tmp_path, fails=False, options=", executable=True, setup=['true', 'true']")
    _, after = interrupt(place, "name == 'step' and 'step 2 of 2' in args[1]")
    assert "\n1 interrupted in " in after
    assert [(path / "record").exists() for path in place.glob(".simharness/setup/*")] == [True]
