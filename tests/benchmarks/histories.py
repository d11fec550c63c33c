"""What it costs to judge the operations of clients."""

from random import Random
from statistics import median
from time import process_time

from simharness.checks import Model, Operation, is_isolated, is_linearizable
from simharness.simulator.checks.histories.anomalies import LEVELS
from simharness.simulator.checks.histories.models import STRING
from tests.benchmarks.measuring import Row, Scale
from tests.simulator.checks.histories import generated_transactions
from tests.simulator.checks.histories.generated import appended, played, with_stale_read, with_stale_reads

_BUDGET_S = 5
_ISOLATION_BUDGET_S = 10


def histories(scale: Scale) -> list[Row]:
    """Judge correct and stale histories: of 10 clients that write registers, and of 50 that append to strings."""
    length, seeds = scale.of(2_000, 200), range(scale.of(20, 2))
    keys = scale.of(20, 2)  # each is written often enough for the first read to be stale in the middle
    writes = [played(seed=seed, clients=10, keys=keys, length=length) for seed in seeds]
    appends = [appended(seed=seed, rounds=scale.of(5, 1)) for seed in seeds]
    stale = [with_stale_reads(history) for history in appends]
    return [
        _measure("10 clients, register", writes, "register", "Pass"),
        _measure("10 clients, register", [with_stale_read(history) for history in writes], "register", "Fail"),
        _measure("50 clients, string", appends, "string", "Pass"),
        _measure("50 clients, string", stale, "string", "Fail"),
        _measure("50 clients, a user's model", stale, Model(STRING.initial, STRING.step), "Fail"),
    ]


def _measure(name: str, cases: list[list[Operation]], model: str | Model, outcome: str) -> Row:
    times = []
    for history in cases:
        started = process_time()
        assert is_linearizable(history, model).outcome == outcome
        times.append(process_time() - started)
    return Row(
        f"{name}, {len(cases)} of {len(cases[0])} operations, {outcome}",
        f"median {median(times):.2f} s, longest {max(times):.2f} s",
        f"each below {_BUDGET_S} s",
        max(times) < _BUDGET_S,
    )


def isolation(scale: Scale) -> list[Row]:
    """Judge the transactions of 10 clients on 100 keys at each level, from a correct store and from four weaker ones."""
    shape = {"length": scale.of(10_000, 200), "clients": 10, "keys": scale.of(100, 10)}
    rows = []
    for store in ("serial", "stale", "snapshot", "forked", "no isolation"):
        history = generated_transactions.played(Random(0), store, **shape)  # noqa: S311  # test data
        for level in LEVELS:
            started = process_time()
            judgement = is_isolated(history, level)
            seconds = process_time() - started
            verdict = judgement.outcome if judgement else judgement.note.partition(",")[0]
            name = f"{shape['length']} transactions, store {store!r}, {level}: {verdict}"
            rows.append(Row(name, f"{seconds:.2f} s", f"below {_ISOLATION_BUDGET_S} s", seconds < _ISOLATION_BUDGET_S))
    return rows
