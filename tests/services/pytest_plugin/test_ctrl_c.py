"""Ctrl-C during the setup of a service loses nothing."""

import pytest

from tests.processes.executable.support import needs
from tests.pytest_plugin.test_ctrl_c import interrupt, service_project

pytestmark = pytest.mark.slow


@needs()
def test_an_interrupted_set_up_keeps_only_its_finished_steps(tmp_path):
    place = service_project(tmp_path, fails=False, options=", executable=True, setup=['true', 'true']")
    _, after = interrupt(place, "name == 'step' and 'step 2 of 2' in args[1]")
    assert "\n1 interrupted in " in after
    assert [(path / "record").exists() for path in place.glob(".simharness/setup/*")] == [True]
