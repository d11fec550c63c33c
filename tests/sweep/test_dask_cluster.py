"""`simharness sweep --dask`: the same rows as the local pool, on a real scheduler, whatever happens to a worker."""

import os
import pickle
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.search.cluster import Cluster as SearchCluster
from simharness.support.errors import OperationalError
from simharness.support.worker_process import WorkerSetup, result_of
from simharness.sweep import dask_cluster
from simharness.sweep.task import RunId
from tests.cli.support import HOLDS, Terminal, command, environment, run_process
from tests.sweep.test_process_pool import kills_its_worker
from tests.sweep.test_sweep_of_a_property import write

dask = pytest.importorskip("dask")
distributed = pytest.importorskip("distributed")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

Cluster = tuple[str, list[subprocess.Popen[bytes]]]

_PROGRAM = """
import socket, time

def main():
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("", 9))
        while socket.gethostname() == "a":
            udp.sendto(*udp.recvfrom(9))
        udp.settimeout(1)
        while True:
            time.sleep(0.2)
            udp.sendto(b"ping", ("a", 9))
            udp.recv(9)
"""
_PROPERTY = """
import simharness as sim

class Asking(sim.SimulationMachine):
    scenarios = sim.meshes("program", peers=2, config={"entry": "asking:main"})
    faults = sim.faults(sim.fault.PeerPause)
    assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms = 4_000

TestAsking = Asking.TestCase
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Start a scheduler and two workers, each a process of its own. The scheduler is the first."""
    file = tmp_path / "scheduler.json"
    python = [sys.executable, "-m"]
    options = [
        "--scheduler-file",
        str(file),
        "--no-dashboard",
        "--host",
        "127.0.0.1",
        "--dashboard-address",
        "127.0.0.1:0",
    ]
    processes = [
        subprocess.Popen([*python, "distributed.cli.dask_scheduler", *options, "--port", "0"], env=environment())
    ]
    try:
        while not file.exists():
            time.sleep(0.1)
        worker = [*python, "distributed.cli.dask_worker", *options, "--nthreads", "1", "--no-nanny"]
        processes += [subprocess.Popen(worker, env=environment(), cwd=tmp_path) for _ in range(2)]
        with distributed.Client(scheduler_file=str(file)) as client:
            client.wait_for_workers(2)
            address = client.scheduler.address
        yield address, processes
    finally:
        for process in processes:
            process.kill()
            process.wait()


def test_a_lost_worker_changes_no_row(simharness: Terminal, cluster: Cluster) -> None:
    """One of two workers is killed in the middle; the row files of cluster and local pool are equal."""
    address, (_, *workers) = cluster
    file = simharness.write("x.toml", HOLDS)
    argv = ("sweep", file, "--seeds", "0..400")
    assert run_process(simharness.directory, *argv, "--jobs", "1", "--out", "local.ndjson").returncode == 0
    sweep = subprocess.Popen(
        [sys.executable, "-m", "simharness", *argv, "--dask", address, "--out", "cluster.ndjson"],
        cwd=simharness.directory,
        env=environment(),
    )
    rows = simharness.directory / "cluster.ndjson"
    while sweep.poll() is None and (not rows.exists() or rows.read_bytes().count(b"\n") < 20):
        time.sleep(0.01)
    assert sweep.poll() is None, "the sweep was over before a worker was killed"
    os.kill(workers[0].pid, signal.SIGKILL)
    assert sweep.wait() == 0
    assert rows.read_bytes() == simharness.directory.joinpath("local.ndjson").read_bytes()


def test_unmodified_programs_give_the_same_rows(simharness: Terminal, cluster: Cluster) -> None:
    """The program and its property lie in the directory of the command. A pause lets a request time out."""
    simharness.directory.joinpath("asking.py").write_text(_PROGRAM, "utf-8")
    simharness.directory.joinpath("test_asking.py").write_text(_PROPERTY, "utf-8")
    for name, workers in {"local": ("--jobs", "1"), "cluster": ("--dask", cluster[0])}.items():
        said = simharness("sweep", "test_asking.py::TestAsking", "--seeds", "0..12", "--out", name, "--json", *workers)
        assert (said.code, sorted(said.json["outcomes"])) == (1, ["Fail", "Pass"])
    assert simharness.directory.joinpath("cluster").read_bytes() == simharness.directory.joinpath("local").read_bytes()
    assert simharness(*said.json["first_failing"]["replay"].split()[1:]).code == 1


@pytest.mark.parametrize("where", [(), ("--dask",)])
def test_workers_leave_no_files_of_programs(tmp_path: Path, where: tuple[str, ...]) -> None:
    """The pipes of the command close only when the last of its processes has ended."""
    tmp_path.joinpath("asking.py").write_text(_PROGRAM, "utf-8")
    tmp_path.joinpath("test_asking.py").write_text(_PROPERTY, "utf-8")
    words = command("sweep", "test_asking.py::TestAsking", "--seeds", "0..6", "--jobs", "2", *where)
    done = subprocess.run(
        words, cwd=tmp_path, env=environment() | {"TMPDIR": str(tmp_path)}, capture_output=True, check=False
    )
    assert (b"6 seeds" in done.stdout, list(tmp_path.glob("simharness-*"))) == (True, [])


def test_a_cluster_runs_the_files_as_they_are_now(simharness: Terminal, cluster: Cluster) -> None:
    """A sweep after a change once had the result of the sweep before it."""
    sweep = ("sweep", "test_edited.py::TestBusy", "--seeds", "0..8", "--dask", cluster[0])
    for most, code in ((9_999, 0), (0, 1)):
        write(simharness, "test_edited", most=most)
        assert run_process(simharness.directory, *sweep).returncode == code


def test_a_cluster_has_the_hash_seed_of_the_command(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its workers were started without one."""
    monkeypatch.setenv("PYTHONHASHSEED", "5")
    expected = int(subprocess.check_output([sys.executable, "-c", "print(hash('a'))"]))
    assert list(dask_cluster.parallel_map(hash, iter("aaaa"), cluster[0], 0)) == [expected] * 4


@pytest.fixture
def traffic(monkeypatch: pytest.MonkeyPatch) -> bytearray:
    """Collect every message that a Dask client in this process sends, before any compression."""
    sent = bytearray()
    to_frames = distributed.comm.tcp.to_frames

    async def recording(message, **options):
        options["context"] = {**options["context"], "compression": None}
        frames = await to_frames(message, **options)
        sent.extend(b"".join(frames))
        return frames

    monkeypatch.setattr(distributed.comm.tcp, "to_frames", recording)
    return sent


def test_a_sweep_sends_no_secret(cluster: Cluster, traffic: bytearray, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DEPLOY_TOKEN", "made-up-secret")
    assert list(dask_cluster.parallel_map(os.getenv, iter(["DEPLOY_TOKEN"]), cluster[0], 0)) == [None]
    assert b"DEPLOY_TOKEN" in traffic, "the items were not recorded"
    assert b"made-up-secret" not in traffic


def test_a_search_sends_no_secret(cluster: Cluster, traffic: bytearray, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DEPLOY_TOKEN", "made-up-secret")
    with closing(SearchCluster(cluster[0], Path(".simharness"), warn=print)) as search_cluster:
        search_cluster.count_new_threads()
        worker = search_cluster.start_worker(WorkerSetup.of(os.getenv), os.environ)
        worker.send(pickle.dumps("DEPLOY_TOKEN"))
        assert result_of(worker.answer()) is None
        worker.ask_to_end()
    assert os.environ["PATH"].encode() in traffic, "the environment was not recorded"
    assert b"made-up-secret" not in traffic


def test_a_sweep_stops_if_the_workers_lack_a_variable(
    simharness: Terminal, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With their default for the bound, the workers would pass a property that fails here."""
    monkeypatch.setenv("MAX_ECHOES", "0")
    write(simharness, "test_bound", most="int(__import__('os').getenv('MAX_ECHOES', '9999'))")
    said = simharness("sweep", "test_bound.py::TestBusy", "--seeds", "0..8", "--dask", cluster[0])
    assert "seed 0 gives a different result on this machine" in said.err


def test_a_run_that_never_ends_is_killed_with_its_sweep(cluster: Cluster) -> None:
    """Both workers are busy with such runs when the first sweep is closed."""
    stuck = dask_cluster.parallel_map(time.sleep, iter([0, *[999] * 6]), cluster[0], 0)
    assert next(stuck) is None
    time.sleep(1)
    stuck.close()
    assert list(dask_cluster.parallel_map(abs, iter(range(-8, 0)), cluster[0], 0)) == list(range(8, 0, -1))


def dies_once(mark: Path) -> str:
    if not mark.exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return mark.name


def test_a_lost_process_is_replaced(tmp_path: Path) -> None:
    assert list(dask_cluster.parallel_map(dies_once, iter([tmp_path / "a", tmp_path / "b"]), "", 1)) == ["a", "b"]


def own_pid(_: int) -> int:
    return os.getpid()


def test_idle_processes_are_replaced_if_dead_and_end_after_their_sweep(monkeypatch: pytest.MonkeyPatch) -> None:
    """A dead one costs no retry."""
    monkeypatch.setattr(dask_cluster, "_RETRIES", 0)
    monkeypatch.setattr(dask_cluster, "_IDLE_S", 1)
    items = [0]
    pids = dask_cluster.parallel_map(own_pid, _Refilled(items), "", 1)
    first = next(pids)
    os.kill(first, signal.SIGKILL)
    time.sleep(0.2)
    items.append(1)
    (second,) = pids
    assert second != first
    time.sleep(3)
    with pytest.raises(ProcessLookupError):
        os.kill(second, 0)


class _Refilled:
    """An iterator that continues when its list gets new items."""

    def __init__(self, items: list[int]) -> None:
        self._items = items

    def __iter__(self) -> "_Refilled":
        return self

    def __next__(self) -> int:
        if not self._items:
            raise StopIteration
        return self._items.pop()


def test_a_cluster_without_workers_or_scheduler(simharness: Terminal, cluster: Cluster) -> None:
    """The sweep says that it waits for workers. The loss of the scheduler is one structured error."""
    address, (scheduler, *workers) = cluster
    for worker in workers:
        worker.kill()
    sweep = subprocess.Popen(
        command("sweep", simharness.write("x.toml", HOLDS), "--seeds", "0..9", "--dask", address),
        cwd=simharness.directory,
        env=environment(),
        stderr=subprocess.PIPE,
        text=True,
    )
    assert sweep.stderr.readline() == "waiting: the cluster has no workers\n"
    scheduler.kill()
    said = sweep.communicate()[1].splitlines()
    assert (sweep.returncode, [line.partition(".")[0] for line in said]) == (2, ["the cluster failed"])


def test_a_run_that_kills_its_workers_is_named() -> None:
    with pytest.raises(OperationalError, match="exit code 7, in the run of seed 9"):
        list(dask_cluster.parallel_map(kills_its_worker, iter([RunId(9, {})]), "", 1))


def kills_at_seed_77(seed: int) -> int:
    return os._exit(7) if seed == 77 else seed


def test_short_runs_share_a_task_and_keep_their_seeds() -> None:
    seeds = dask_cluster.parallel_map(kills_at_seed_77, iter(range(200)), "", 2)
    assert list(islice(seeds, 40)) == list(range(40))
    with pytest.raises(OperationalError, match="in the run of 77"):
        list(seeds)
    assert list(dask_cluster.parallel_map(abs, iter(range(5_000)), "", 2)) == list(range(5_000))


@given(st.lists(st.integers()), st.integers(1, 9))
def test_batches_keep_the_order(items: list[int], most: int) -> None:
    batches = dask_cluster._batches(items, most)
    assert [item for batch in batches for item in batch] == items
    assert len(batches) <= most


def test_a_local_cluster_leaves_the_usual_port_free() -> None:
    """Else a second sweep prints a warning."""
    results = dask_cluster.parallel_map(abs, iter([-1, -2]), "", 1)
    assert next(results) == 1
    assert distributed.default_client().cluster.scheduler.http_server.port != 8787
    assert list(results) == [2]


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:9", "tls://127.0.0.1:9"])
def test_no_scheduler_is_an_error_of_the_command_line(simharness: Terminal, address: str) -> None:
    """An address without a scheduler is refused."""
    with dask.config.set({"distributed.comm.timeouts.connect": "1s"}):
        said = simharness("sweep", simharness.write("x.toml", HOLDS), "--seeds", "0..9", "--dask", address)
    assert said.code == 2
    assert "field: --dask" in said.err


def test_ctrl_c_prints_one_line(simharness: Terminal) -> None:
    """A terminal sends the signal to the workers of the local cluster too; only the command handles it."""
    file = simharness.write("x.toml", HOLDS)
    sweep = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "simharness",
            "sweep",
            file,
            "--seeds",
            "0..999999",
            "--dask",
            "--jobs",
            "1",
            "--out",
            "rows",
        ],
        cwd=simharness.directory,
        env=environment(),
        start_new_session=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    rows = simharness.directory / "rows"
    while sweep.poll() is None and (not rows.exists() or not rows.stat().st_size):
        time.sleep(0.05)
    os.killpg(sweep.pid, signal.SIGINT)
    said, _ = sweep.communicate()
    assert (sweep.returncode, said) == (130, "interrupted\n")
