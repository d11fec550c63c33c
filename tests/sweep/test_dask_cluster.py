"""`simharness sweep --dask`: the same rows as the local pool, on a real scheduler, whatever happens to a worker."""

import asyncio
import os
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest

from simharness.support import dask_cluster
from simharness.support.code_digests import InstalledCode
from simharness.support.errors import OperationalError
from simharness.support.run_context.machine_inputs import note_inputs
from simharness.support.worker_pool import Call, WorkerPool
from simharness.support.worker_process import WorkerSetup
from simharness.sweep.ordered_map import ordered_map
from simharness.sweep.task import RunId
from tests.cli.support import HOLDS, Terminal, command, environment, run_process
from tests.dask_support import has_ended, local_cluster, wait_until
from tests.sweep.test_ordered_map import kills_its_worker
from tests.sweep.test_sweep_of_a_property import write

dask = pytest.importorskip("dask")
distributed = pytest.importorskip("distributed")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

Cluster = tuple[str, list[subprocess.Popen[bytes]]]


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


def connect(address: str = "", local_threads: int = 1) -> closing[dask_cluster.Cluster]:
    return closing(dask_cluster.Cluster("--dask", address, Path(".simharness"), local_threads))


def map_on_dask(function: Callable, items: Iterator, address: str, local_threads: int) -> Iterator:
    with connect(address, local_threads) as connection:
        yield from ordered_map(function, items, connection)


def call_once(pool: WorkerPool, item: object) -> Call:
    call = Call()
    assert pool.busy_count < pool.capacity()
    pool.submit(call, item)
    while not pool.receive():
        pool.wait(1)
    return call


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
    assert list(map_on_dask(hash, iter("aaaa"), cluster[0], 0)) == [expected] * 4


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
    assert list(map_on_dask(os.getenv, iter(["DEPLOY_TOKEN"]), cluster[0], 0)) == [None]
    assert b"DEPLOY_TOKEN" in traffic, "the items were not recorded"
    assert b"made-up-secret" not in traffic


def test_a_search_sends_no_secret(cluster: Cluster, traffic: bytearray, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DEPLOY_TOKEN", "made-up-secret")
    with connect(cluster[0]) as connection, closing(WorkerPool(0, connection, replaces_lost_workers=False)) as pool:
        pool.configure(WorkerSetup.of(os.getenv), os.environ)
        call = call_once(pool, "DEPLOY_TOKEN")
    assert (call.answer, call.error) == (None, None)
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


def never_ends(folder: Path | None) -> None:
    if folder is not None:
        folder.joinpath(f"{os.getpid()}.pid").touch()
        time.sleep(999)


def test_a_run_that_never_ends_is_killed_with_its_sweep(cluster: Cluster, tmp_path: Path) -> None:
    """Both workers are busy with such runs when the first sweep is closed."""
    stuck = map_on_dask(never_ends, iter([None, *[tmp_path] * 6]), cluster[0], 0)
    assert next(stuck) is None
    wait_until(lambda: len(list(tmp_path.glob("*.pid"))) == 2)
    stuck.close()
    wait_until(lambda: all(has_ended(int(file.stem)) for file in tmp_path.glob("*.pid")))
    assert list(map_on_dask(abs, iter(range(-8, 0)), cluster[0], 0)) == list(range(8, 0, -1))


def dies_once(mark: Path) -> str:
    if not mark.exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return mark.name


def test_a_lost_process_is_replaced(tmp_path: Path) -> None:
    assert list(map_on_dask(dies_once, iter([tmp_path / "a", tmp_path / "b"]), "", 1)) == ["a", "b"]


def own_pid(_: int) -> int:
    return os.getpid()


def test_idle_processes_are_replaced_if_dead_and_end_with_their_pool() -> None:
    """A dead one costs no retry."""
    with connect() as connection:
        with closing(WorkerPool(0, connection, replaces_lost_workers=False)) as pool:
            pool.configure(WorkerSetup.of(own_pid))
            first = call_once(pool, 0).answer
            os.kill(first, signal.SIGKILL)
            time.sleep(0.2)
            second = call_once(pool, 1).answer
        assert second not in (first, None)
        wait_until(lambda: has_ended(second))


def test_a_sweep_follows_a_cluster_that_grows_and_shrinks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(InstalledCode, "of_this_process", lambda _: None)  # comparing takes seconds
    with local_cluster(1) as scheduler, connect(scheduler.scheduler_address) as connection:
        pids = ordered_map(own_pid, iter(range(10**9)), connection)
        first = next(pids)
        scheduler.scale(2)
        second = next(pid for pid in pids if pid != first)
        scheduler.scale(0)
        wait_until(lambda: not connection.thread_counts)
        scheduler.scale(1)
        assert any(pid not in (first, second) for pid in pids)
        pids.close()


def test_a_result_may_take_longer_than_the_poll_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    """A timeout once cancelled the client's request for results, and each later request failed."""
    request_results = distributed.Client._gather_remote

    async def request_late(*arguments: object) -> object:
        await asyncio.sleep(0.2)
        return await request_results(*arguments)

    monkeypatch.setattr(dask_cluster, "_POLL_S", 0.1)
    monkeypatch.setattr(distributed.Client, "_gather_remote", request_late)
    assert list(map_on_dask(abs, iter([-1, -2]), "", 1)) == [1, 2]


def test_a_timeout_inside_dask_is_an_error_of_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """It must not count as a result that is still to come."""

    async def time_out(*_: object) -> object:
        raise TimeoutError

    monkeypatch.setattr(distributed.Client, "_gather_remote", time_out)
    with pytest.raises(OperationalError, match="Dask says TimeoutError"):
        list(map_on_dask(abs, iter([-1]), "", 1))


def test_a_sweep_refuses_a_worker_with_other_code(
    simharness: Terminal, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = simharness.directory / "app.py"
    app.write_text("limit = 1")
    file = simharness.write("x.toml", HOLDS)
    code = InstalledCode.of_this_process(outputs=Path(".simharness"))
    monkeypatch.setattr(InstalledCode, "of_this_process", lambda _: code)
    app.write_text("limit = 2")
    said = simharness("sweep", file, "--seeds", "0..8", "--dask", cluster[0])
    assert (said.code, len(said.err.splitlines())) == (2, 1)
    assert "app.py differs from this machine" in said.err


def test_the_row_file_is_not_code(simharness: Terminal, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """It changes between the start of the sweep and the start of a worker."""
    of_this_process = InstalledCode.of_this_process

    def without_rows(outputs: Path) -> InstalledCode:
        code = of_this_process(outputs)
        assert [name for name in code.versions if name.endswith("rows.json")] == []
        return code

    monkeypatch.setattr(InstalledCode, "of_this_process", without_rows)
    file = simharness.write("x.toml", HOLDS)
    assert simharness("sweep", file, "--seeds", "0..2", "--out", "rows.json").code == 0
    assert simharness("sweep", file, "--seeds", "0..4", "--out", "rows.json", "--dask", cluster[0]).code == 0


class _DiffersInEachProcess:
    name = "rows.csv"

    def digest(self) -> str:
        return str(os.getpid())


def uses_another_file(_: int) -> None:
    note_inputs([_DiffersInEachProcess()])


def test_a_sweep_refuses_a_result_from_another_data_file(cluster: Cluster) -> None:
    with pytest.raises(OperationalError, match=r"tcp://.*: rows\.csv differs from this machine"):
        next(map_on_dask(uses_another_file, iter([0]), cluster[0], 0))


def test_a_large_cluster_raises_the_limit_on_open_files(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 4_096))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limit: limits.append(limit))
    for count in (200, 1_000):
        dask_cluster._allow_open_files(count)
    assert limits == [(1_000, 4_096)]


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
        list(map_on_dask(kills_its_worker, iter([RunId(9, {})]), "", 1))


def kills_at_seed_77(seed: int) -> int:
    return os._exit(7) if seed == 77 else seed


def test_short_runs_share_a_task_and_keep_their_seeds() -> None:
    seeds = map_on_dask(kills_at_seed_77, iter(range(200)), "", 2)
    assert list(islice(seeds, 40)) == list(range(40))
    with pytest.raises(OperationalError, match="in the run of 77"):
        list(seeds)
    assert list(map_on_dask(abs, iter(range(5_000)), "", 2)) == list(range(5_000))


def fails_at_seed_150(seed: int) -> int:
    return seed if seed != 150 else 1 // 0


def test_an_error_in_a_batch_comes_after_the_results_before_it() -> None:
    seeds = map_on_dask(fails_at_seed_150, iter(range(300)), "", 1)
    assert list(islice(seeds, 150)) == list(range(150))
    with pytest.raises(ZeroDivisionError):
        next(seeds)


def test_a_local_cluster_leaves_the_usual_port_free() -> None:
    """Else a second sweep prints a warning."""
    with connect() as connection:
        assert connection._client.cluster.scheduler.http_server.port != 8787
        assert list(ordered_map(abs, iter([-1, -2]), connection)) == [1, 2]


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
