"""PostgreSQL as the oracle of `sim.checks.is_isolated`. Its manual says which anomalies each of its levels allows."""

from functools import partial

import pytest
from test_postgres import SYSTEM, Postgres

import simharness as sim


def shows(anomaly):
    return pytest.mark.xfail(raises=pytest.RaisesExc(AssertionError, match=f"^{anomaly}"), reason=anomaly, strict=True)


@pytest.mark.parametrize(
    ("isolation", "level"),
    [
        ("read committed", "read committed"),
        pytest.param("read committed", "snapshot isolation", marks=shows("G-single")),
        ("repeatable read", "snapshot isolation"),
        pytest.param("repeatable read", "serializable", marks=shows("G2-item")),
        ("serializable", "serializable"),
    ],
)
@sim.test(SYSTEM)
def test_level(world, isolation, level):
    world.check_workload(sim.workloads.ListAppend(level), partial(Postgres, isolation=isolation))
