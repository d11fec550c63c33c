"""A Landlock that the kernel has, but does not apply, is an error."""

import sys

import pytest

from simharness.processes.containment import confinement


@pytest.mark.skipif(sys.platform != "linux", reason="Landlock is part of Linux")
def test_a_refused_ruleset_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confinement, "landlock_version", lambda: 3)
    monkeypatch.setattr(confinement, "prctl", lambda *_: 0)
    monkeypatch.setattr(confinement, "_system_call", lambda name, *_: -1 if name == "landlock_restrict_self" else 0)
    with pytest.raises(OSError, match="Landlock cannot confine"):
        confinement.restrict_writes(())
