"""Fixtures for the tests of programs."""

import pytest

from simharness.processes.patched.template_process import TemplateKey, warm_template


@pytest.fixture
def monitored() -> None:
    """Skip the test if this kernel cannot pass system calls to the engine."""
    if not warm_template(TemplateKey((), (), (), (), ())).monitor.is_active:
        pytest.skip("needs the notifications of seccomp")
