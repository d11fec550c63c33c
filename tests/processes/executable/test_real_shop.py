"""The shop of `examples/` outside the simulation: its Procfile, with real servers on the loopback interface."""

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.processes.executable.postgres import installed, real_directory, run_real
from tests.processes.executable.support import needs

SHOP = Path(__file__).parents[3] / "examples" / "shop"
PACKAGES = ("fastapi", "httpx", "psycopg", "redis", "sqlalchemy", "uvicorn")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextmanager
def running(line: str, env: dict[str, str]) -> Iterator[None]:
    with subprocess.Popen(["sh", "-c", line], cwd=SHOP, env=env, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def test_the_shop_imports_nothing_of_ours() -> None:
    sources = [file.read_text() for file in SHOP.glob("shop/*.py")]
    assert sources
    assert not any("simharness" in source for source in sources)


@pytest.mark.parametrize("patch", sorted(SHOP.glob("bugs/*.patch")), ids=lambda patch: patch.stem)
@needs("git")
def test_each_patch_applies(patch: Path) -> None:
    outside = {
        "GIT_CEILING_DIRECTORIES": str(SHOP.parent),
        "PATH": os.environ["PATH"],
    }  # in a repository it skips the files
    subprocess.run(["git", "apply", "--check", patch], cwd=SHOP, env=outside, check=True)


@pytest.mark.slow
@needs("postgres", "redis-server", packages=PACKAGES)
def test_the_shop_runs_for_real() -> None:
    import httpx

    def wait_for(condition: Callable[[], object]) -> None:
        for _ in range(1_200):
            with suppress(httpx.TransportError):
                if condition():
                    return
            time.sleep(0.1)
        pytest.fail("the shop has not answered")

    commands = dict(line.split(": ", 1) for line in (SHOP / "Procfile").read_text().splitlines())
    db, redis, api, payments = free_ports(4)
    env = {
        "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
        "DATABASE_URL": f"postgresql://postgres@127.0.0.1:{db}/postgres",
        "REDIS_URL": f"redis://127.0.0.1:{redis}",
        "PAYMENTS_URL": f"http://127.0.0.1:{payments}",
        "API_PORT": str(api),
        "PAYMENTS_PORT": str(payments),
    }
    with ExitStack() as stack:
        directory = stack.enter_context(real_directory())
        run_real(directory, "initdb", "data", "--username=postgres", "--auth=trust", "--no-sync")
        run_real(directory, "pg_ctl", "start", "-D", "data", "-l", "log", "-o", f"-h 127.0.0.1 -p {db} -k {directory}")
        stack.callback(run_real, directory, "pg_ctl", "stop", "-D", "data", "--mode=immediate")
        subprocess.run(["sh", "-c", commands.pop("release")], cwd=SHOP, env=env, check=True)
        for line in (
            f"{installed('redis-server')} --bind 127.0.0.1 --port {redis} --dir {directory}",
            *commands.values(),
        ):
            stack.enter_context(running(line, env))
        client = stack.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{api}", trust_env=False, timeout=60))
        two_mugs = {"product": "mug", "quantity": 2}
        wait_for(lambda: client.put("/orders/1", json=two_mugs).is_success)
        assert client.put("/orders/2", json=two_mugs).json()["status"] == "sold_out"
        wait_for(lambda: client.put("/orders/1", json=two_mugs).json()["status"] == "paid")
        assert client.get(f"{env['PAYMENTS_URL']}/charges").json() == [{"order": 1, "cents": 1800}]
