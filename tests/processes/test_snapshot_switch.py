"""`disabling_snapshots` reaches the workers of a search, and leaves the environment alone."""

import os
from contextlib import closing
from typing import NamedTuple

import pytest

from simharness.search.workers import Workers
from simharness.simulator.plugins.registry import KINDS
from simharness.support.run_context.process_snapshots import NO_SNAPSHOTS, are_snapshots_disabled, disabling_snapshots


class ReadsSwitch(NamedTuple):
    main_pid: int

    def __call__(self, _kinds) -> tuple[bool, bool]:
        return os.getpid() != self.main_pid, are_snapshots_disabled()


@pytest.mark.slow
def test_the_switch_travels_with_each_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(NO_SNAPSHOTS, raising=False)
    monkeypatch.setattr(Workers, "_usual_seconds", lambda _: 600)  # so that a worker starts
    job = ReadsSwitch(os.getpid())
    with closing(Workers(2)) as workers:
        workers.begin(KINDS, [])
        with disabling_snapshots():
            assert NO_SNAPSHOTS not in os.environ
            workers.expect([job], left=10)
            workers.serve()
            assert workers.result(job) == (True, True)
        workers.expect([job], left=10)
        workers.serve()
        assert workers.result(job) == (True, False)
