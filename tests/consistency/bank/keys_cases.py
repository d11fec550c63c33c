"""Service tests of `keys.py`. `test_consistency.py` runs them."""

from urllib.request import urlopen

import pytest

import simharness as sim

HANDLERS = ("rotate_declared", "rotate_undeclared", "share", "take_number", "log_in", "connect_on_first_use")
each_request = pytest.mark.parametrize(
    "path", [f"{name}/{variant}" for name in HANDLERS for variant in ("bug", "twin")]
)


def system(dialect, **database):
    web = sim.service("python keys.py", ready=80, after=list(database))
    return sim.system(**database, web=web, env={"DIALECT": dialect})


def post_twice(world, path):
    with world.check_consistency(settle_seconds=1, faults=False):
        urlopen(f"http://web/{path}", b"").close()


@each_request
@sim.test(system("sqlite"))
def test_sqlite(world, path):
    post_twice(world, path)


@each_request
@sim.test(system("postgres", db=sim.postgres(database="shop")))
def test_postgres(world, path):
    post_twice(world, path)


@each_request
@sim.test(system("mariadb", db=sim.mariadb(user="root", password="secret", database="shop")))
def test_mariadb(world, path):
    post_twice(world, path)


@sim.test(system("sqlite"))
def test_get_that_writes(world):
    with world.check_consistency(settle_seconds=1, faults=False):
        urlopen("http://web/count_visit").close()
