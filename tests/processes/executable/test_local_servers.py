"""Under `pytest --simulate`, an existing test finds its servers on localhost."""

import pytest

from tests.documents import block
from tests.processes.executable.support import needs
from tests.stateful.running import project, run_pytest

PAGE = "docs/reference/pytest.md"
STUB = 'stub = sim.service("python -m stub", ready=8000, ports=[8000])\n'
TESTS = """
import os, socket
import psycopg, pytest, redis

if "PEER" in os.environ:
    redis.Redis().set("collected", 1)

@pytest.mark.parametrize("again", range(2))
def test_servers(again):
    assert redis.Redis().incr("collected") == 2
    with psycopg.connect(user="shop", password="any", dbname="shop_test") as connection:
        connection.execute("create table orders ()")
    socket.create_connection(("localhost", 8000)).close()
"""


@pytest.mark.slow
@pytest.mark.nightly
@needs("postgres", "redis-server", packages=("psycopg", "redis"))
def test_each_test_gets_new_servers_also_from_a_subfolder(tmp_path):
    stub = "import socket, time\nlistener = socket.create_server(('', 8000))\ntime.sleep(1000)"
    project(tmp_path, servers=block(PAGE, "servers", "module").text + STUB, stub=stub)
    tmp_path.joinpath("pytest.ini").write_text(f"{block(PAGE, 'servers', 'ini').text.rstrip()} servers:stub\n")
    tmp_path.joinpath("checks").mkdir()
    tmp_path.joinpath("checks/test_shop.py").write_text(TESTS)
    done = run_pytest(tmp_path / "checks", "--simulate", "--sim-examples=2", "--sim-jobs=1")
    assert "2 passed" in done.stdout, done.stdout + done.stderr
