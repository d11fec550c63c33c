"""The four laws of the machine itself, and the reported cases about seeds, workers and slow machines."""

import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from itertools import product
from pathlib import Path

import pytest
from hypothesis import strategies as st

from simharness import SimulationMachine, fault, faults, ints, links, meshes
from simharness.search.options import FIX
from simharness.simulator.checks.counts import EventCount
from simharness.stateful.strategies import relays
from simharness.strategies import relayed
from tests.faults import PROPERTY_FAULTS
from tests.stateful.running import REPO, STREAM_PROPERTY, explore, project, run_pytest
from tests.stateful.toy import StoringKind, StreamHost, StreamKind

LINK = links(latency_ms=ints(1, 200), jitter_ms=ints(0, 50), loss_ppm=ints(0, 200_000), reorder_ppm=ints(0, 300_000))

DIALLED = links(
    latency_ms=ints(1, 50),
    cold_dial_ms=ints(0, 60),
    idle_ms=ints(0, 500),
    dial_timeout_ms=ints(0, 400),
    dial_failure_ppm=ints(0, 700_000),
    dial_retries=ints(0, 2),
)

BASES = (
    meshes(peers=ints(2, 4), tick_ms=200, link=LINK),
    relayed(peers=ints(2, 4), tick_ms=200, link=LINK, via=relays(egress_bps=ints(500, 50_000), cold_start_ms=40)),
    meshes(shape="ring", peers=ints(3, 5), tick_ms=200, link=LINK, snapshot_every_ms=700),
    meshes(shape="star", peers=ints(3, 4), tick_ms=200, link=LINK),
    relayed(peers=ints(2, 4), tick_ms=200, link=DIALLED),
    meshes(kind=StoringKind(), peers=ints(2, 3), tick_ms=200, link=DIALLED),
    meshes(shape="chain", peers=ints(2, 4), tick_ms=200, link=LINK),
    meshes(kind=StoringKind(), peers=ints(2, 3), tick_ms=200, link=LINK),
    meshes(kind="stage", peers=2, initial_state="cold", config={"name": "s", "address": "x:1"}, tick_ms=200),
)


class EverythingAtOnce(SimulationMachine):
    """Every topology, every fault, snapshots, a quiet phase; its assertion holds always."""

    scenarios = st.one_of(*BASES)
    faults = faults(*PROPERTY_FAULTS.values())
    assertions = (EventCount(event_kind="Nothing", max=0),)
    max_duration_ms = 2_000
    max_steps = 14
    quiet_ms = 500
    max_examples = 15


@pytest.mark.slow
def test_law_1_in_a_few_examples():
    """The emitted file gives the machine's own digest."""
    stats, error = explore(EverythingAtOnce, twice=True, profile=_few())
    assert error is None, error
    assert stats.determinism.second_runs == stats.counts.examples >= 10


@pytest.mark.slow
@pytest.mark.nightly
def test_law_1_the_file_and_the_machine_have_one_digest():
    """Over at least 500 random examples, each fault kind with an effect, the emitted file gives the machine's own digest."""
    examples, counters = 0, Counter()
    for seed, base in product(
        range(5), BASES
    ):  # short searches, because the examples of a long one resemble each other
        stats, error = explore(type("Everything", (EverythingAtOnce,), {"scenarios": base}), twice=True, seed=seed)
        assert error is None, error
        assert dict(stats.counts.outcomes) == {"Pass": stats.counts.examples}
        assert stats.determinism.second_runs == stats.counts.examples
        examples, counters = examples + stats.counts.examples, counters + stats.counters
    assert examples >= 500
    of_programs = ("stall", "slow_disk", "connection_", "dns_")  # no base has a program; tests/processes/ counts these
    assert [kind for kind in PROPERTY_FAULTS if not counters[kind] and not kind.startswith(of_programs)] == []


def test_law_1_sees_a_difference(monkeypatch):
    """A file that leaves out one fault is found out: the law is no tautology."""
    import msgspec

    from simharness.search import judge_run

    real = judge_run.emit
    monkeypatch.setattr(judge_run, "emit", lambda scenario: real(msgspec.structs.replace(scenario, mutations=())))
    _, error = explore(EverythingAtOnce, twice=True, profile=FIX)
    assert error.failure.kind == "nondeterminism"


class NoGap(SimulationMachine):
    scenarios = meshes(kind=StreamKind(), peers=ints(2, 3))
    faults = faults(fault.LossBurst)
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 2_000
    max_steps = 6
    max_examples = 200  # the search ends at the first failure, usually within 20 examples


@pytest.mark.slow
def test_law_4_an_earlier_run_changes_nothing():
    """The same seed gives the same minimal file, whatever ran before in the process."""
    first = explore(NoGap, seed=11)[1].failure.toml()
    explore(EverythingAtOnce, profile=_few())
    assert explore(NoGap, seed=11)[1].failure.toml() == first


def _few():
    import msgspec

    from simharness.search.options import DEV

    return msgspec.structs.replace(DEV, limit=10)


@pytest.mark.slow
def test_case_b07_a_slow_machine_finds_the_same(monkeypatch):
    """HypothesisWorks/hypothesis#892: every call of a host takes a while, and nothing that is found changes."""
    fast_ledger, fast = explore(NoGap, seed=4)
    real = StreamHost.tick

    def slow_tick(self, now_ns):
        time.sleep(0.000_5)
        return real(self, now_ns)

    monkeypatch.setattr(StreamHost, "tick", slow_tick)
    slow_ledger, slow = explore(NoGap, seed=4)
    assert slow.failure == fast.failure
    assert (slow_ledger.counts.examples, slow_ledger.rows) == (fast_ledger.counts.examples, fast_ledger.rows)


# --- sessions of their own -----------------------------------------------------------------------------------------

OTHERS = """

class Never(NoGap):
    assertions = (EventCount(event_kind="Got", max=3),)


class Fine(NoGap):
    faults = SimulationMachine.faults
    max_examples = 10


TestNever, TestFine = Never.TestCase, Fine.TestCase
"""


def files(place: Path) -> dict[str, bytes]:
    """Return every minimal scenario that a session has written, by test."""
    return {path.parent.name: path.read_bytes() for path in sorted(place.glob(".simharness/failures/*/scenario.toml"))}


def session(place: Path, *args: str, env: dict[str, str] | None = None, seed: int | None = 9):
    """Run the project's properties and return the failing tests and the minimal scenarios."""
    place = project(
        place,
        test_one=STREAM_PROPERTY,
        test_two=STREAM_PROPERTY.replace("NoGap", "Again") + OTHERS.replace("NoGap", "Again"),
    )
    chosen = () if seed is None else (f"--hypothesis-seed={seed}",)
    done = run_pytest(place, "-q", *chosen, *args, env=env)
    assert "Different tests were collected" not in done.stdout
    failed = sorted(re.findall(r"^FAILED (\S+)", done.stdout, re.MULTILINE))
    return failed, files(place)


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    """What one process finds."""
    found = session(tmp_path_factory.mktemp("alone"), "-n", "0")
    assert len(found[0]) == len(found[1]) == 3
    return found


@pytest.mark.slow
def test_case_b05_and_law_2_two_workers_find_the_same(alone, tmp_path):
    """pytest-randomly#327: same failing tests, same minimal scenario bytes, no shared path, with two workers."""
    assert session(tmp_path, "-n", "2") == alone


@pytest.mark.slow
def test_law_4_the_surroundings_change_nothing(alone, tmp_path):
    """Hash seed, locale, time zone and working directory are no inputs."""
    env = {"PYTHONHASHSEED": "4242", "LC_ALL": "C", "TZ": "Asia/Kathmandu", "LANG": "tr_TR.UTF-8"}
    assert session(tmp_path / "else" / "where", "-n", "0", env=env) == alone


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize(
    "args", [("-n", "1"), ("-n", "5"), ("-n", "2", "--dist", "loadscope"), ("-n", "5", "--dist", "loadscope")]
)
def test_case_b05_any_number_of_workers(alone, tmp_path, args):
    """pytest-random-order#48: one worker, or more than there are tests, and each distribution: the findings are the same."""
    assert session(tmp_path, *args) == alone


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("hash_seed", ["0", "1", "random"])
def test_law_4_hash_seeds(alone, tmp_path, hash_seed):
    """Set and dictionary order of the interpreter is no input."""
    assert session(tmp_path, "-n", "0", env={"PYTHONHASHSEED": hash_seed}) == alone


@pytest.mark.slow
@pytest.mark.nightly
def test_law_2_an_example_database_changes_nothing(alone, tmp_path):
    """A database full of other seeds' failures lies there; a session with a seed does not look at it."""
    session(tmp_path, "-n", "0", seed=None)
    session(tmp_path, "-n", "0", seed=3)
    assert (tmp_path / ".hypothesis").exists()
    shutil.rmtree(tmp_path / ".simharness/known")  # these would run before the search
    shutil.rmtree(tmp_path / ".simharness/failures")  # a session keeps the failures of earlier ones
    assert session(tmp_path, "-n", "0") == alone


@pytest.mark.slow
@pytest.mark.nightly
def test_law_2_and_case_b07_busy_processors(alone, tmp_path):
    """Four busy processes beside the session: same failing tests, same minimal scenarios."""
    spin = "while True: pass"
    busy = [subprocess.Popen([sys.executable, "-c", spin], cwd=REPO, env=dict(os.environ)) for _ in range(4)]
    try:
        assert session(tmp_path, "-n", "2") == alone
    finally:
        for process in busy:
            process.kill()
            process.wait()
