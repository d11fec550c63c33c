"""Both drivers and all judges agree about a seed, and the first seeds give the digest that is checked in."""

import tomllib
from pathlib import Path

import msgspec
import pytest

from simharness.sweep.run_seeds import rows
from simharness.sweep.target import Totals
from simharness.sweep.task import Task
from simharness.systems.supervisor.world.runner import run
from tests.systems.supervisor.world import cross_check
from tests.systems.supervisor.world.cross_check import apart


@pytest.mark.slow
def test_the_reference_range_gives_the_digest_that_is_checked_in() -> None:
    """The same seeds come to the same traces on every machine and under every Python."""
    reference = tomllib.loads(Path(__file__).with_name("reference_digests.toml").read_text("utf-8"))
    totals = Totals(rows(Task("supervisor"), range(reference["first"], reference["last"]), 1))
    assert (totals.failing, totals.digest) == ([], reference["digest"])


def test_the_ways_to_judge_a_seed_agree() -> None:
    """Both drivers, the world's checks, the stream and the finished run, in each shape."""
    assert apart(range(2)) == ()


def test_a_way_that_differs_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """A trace that the engine does not have, and a violation that the folds do not see."""
    found = run(0, "slurm")
    monkeypatch.setattr(cross_check, "run", lambda *_: msgspec.structs.replace(found, trace_hash="00"))
    (one,) = apart([0], ["slurm"])
    assert one.what == f"the direct driver has the trace 00, the engine {found.trace_hash}"
    monkeypatch.setattr(cross_check, "run", lambda *_: msgspec.structs.replace(found, violated="4"))
    (one,) = apart([0], ["slurm"])
    assert one.what.startswith("supervisor_invariants_hold: Pass, not Fail")
