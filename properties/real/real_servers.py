"""Start real servers on the loopback interface, and clean them up afterwards.

The `confirm.py` scripts use these helpers to reproduce a finding without the simulator. This module
uses only the standard library.

Example:
    port = free_port()
    with postgres() as db_port, serve(["app", f"--bind=127.0.0.1:{port}"], port, env={"PGPORT": str(db_port)}):
        first, second = concurrently(create_user, create_user)
"""

# ruff: noqa: S603  # the commands come from our own scripts

import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from threading import Barrier, current_thread, main_thread
from typing import Final, TypeVar

HOST: Final = "127.0.0.1"
_Result = TypeVar("_Result")


def free_port() -> int:
    """Return a TCP port that is not in use."""
    with socket.create_server((HOST, 0)) as listener:
        return listener.getsockname()[1]


@contextmanager
def _exit_on_signals() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into `SystemExit`, so that the cleanup code stops the servers.

    The servers run in their own sessions, so these signals would not reach them.
    """
    # Only the main thread may install signal handlers.
    numbers = (signal.SIGTERM, signal.SIGHUP) if current_thread() is main_thread() else ()
    unhandled = [number for number in numbers if signal.getsignal(number) is signal.SIG_DFL]

    def exit_once(received: int, _frame: object) -> None:
        for number in unhandled:  # `timeout` sends its signal twice, which would interrupt the cleanup
            signal.signal(number, signal.SIG_IGN)
        raise SystemExit(128 + received)

    for number in unhandled:
        signal.signal(number, exit_once)
    try:
        yield
    finally:
        for number in unhandled:
            signal.signal(number, signal.SIG_DFL)


@contextmanager
def serve(
    command: Sequence[str | Path],
    port: int | None = None,
    *,
    cwd: str | Path | None = None,
    env: Mapping[str, str] | None = None,
    timeout_s: float = 300,
) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command, wait until it listens on `port`, and kill its process group after the block.

    Omit the port for a background worker. `env` adds to the current environment.

    Raises:
        RuntimeError: If the port is in use, or the command exits or times out before it listens.
    """
    if port and _is_listening(port):
        raise RuntimeError(f"port {port} is in use; get one from free_port()")
    variables = {**os.environ, **(env or {})}
    deadline = time.monotonic() + timeout_s
    with (
        _exit_on_signals(),
        TemporaryFile() as log,
        subprocess.Popen(command, cwd=cwd, env=variables, stdout=log, stderr=log, start_new_session=True) as process,
    ):
        try:
            while port and not _is_listening(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    output = log.read().decode(errors="replace")
                    raise RuntimeError(f"{command[0]} did not listen on port {port}. Its output:\n{output}")
                time.sleep(0.05)
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextmanager
def redis() -> Iterator[int]:
    """Start an empty Redis in a temporary directory, and yield its port."""
    port = free_port()
    command = "redis-server", "--bind", HOST, "--port", str(port)
    with TemporaryDirectory() as directory, serve(command, port, cwd=directory):
        yield port


@contextmanager
def postgres() -> Iterator[int]:
    """Start PostgreSQL in a temporary directory, and yield its port. User and database are `postgres`, with no password."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not initdb:
        raise RuntimeError("initdb is missing; install PostgreSQL")
    bin_directory = Path(initdb).resolve().parent
    port = free_port()
    user = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root
    with _exit_on_signals(), TemporaryDirectory() as directory:

        def run(program: str, *arguments: str) -> None:
            command = bin_directory / program, "-D", "data", *arguments
            subprocess.run(command, cwd=directory, user=user, stdout=subprocess.DEVNULL, check=True)

        if user:
            shutil.chown(directory, user)
        run("initdb", "--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-sync")
        try:
            # The port opens before the server accepts queries, so let pg_ctl wait.
            run("pg_ctl", "start", "-o", f"-h {HOST} -p {port} -k {directory} -c timezone=UTC")
            yield port
        finally:
            if Path(directory, "data", "postmaster.pid").exists():
                run("pg_ctl", "stop", "--mode=immediate")


def serially(*calls: Callable[[], _Result]) -> list[_Result]:
    """Make the calls one after the other, as the control for `concurrently`."""
    return [call() for call in calls]


def concurrently(*calls: Callable[[], _Result]) -> list[_Result]:
    """Start all calls at once, each in its own thread. Return their results in order, or raise the first exception."""
    barrier = Barrier(len(calls))

    def run(call: Callable[[], _Result]) -> _Result:
        barrier.wait()
        return call()

    pool = ThreadPoolExecutor(len(calls))
    futures = [pool.submit(run, call) for call in calls]
    pool.shutdown()  # `with` would wait again after a signal, for calls that may end only when their server stops
    return [future.result() for future in futures]
