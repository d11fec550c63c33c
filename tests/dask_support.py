"""Helpers for the tests that run on Dask."""

import os
import time
from collections.abc import Callable

import pytest

distributed = pytest.importorskip("distributed")


def local_cluster(workers: int, *, processes: bool = False):
    return distributed.LocalCluster(
        n_workers=workers,
        threads_per_worker=1,
        processes=processes,
        host="127.0.0.1",
        protocol="tcp://",
        dashboard_address="127.0.0.1:0",
        memory_limit=0,
    )


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def has_ended(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False
