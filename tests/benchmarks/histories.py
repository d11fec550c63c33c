"""What it costs to judge the operations of clients."""

from statistics import median
from time import process_time

from simharness.checks.histories.consistency import linearizable
from simharness.checks.histories.models import REGISTER
from tests.benchmarks.measuring import Row, Scale
from tests.checks.histories.test_consistency import played, with_stale_read

_BUDGET_S = 5


def histories(scale: Scale) -> list[Row]:
    """Judge a history of 2,000 operations of 10 clients on 20 keys: a correct one, and one with a stale read."""
    length, seeds = scale.of(2_000, 200), scale.of(20, 2)
    keys = scale.of(20, 2)  # each is written often enough for the first read to be stale in the middle
    taken: dict[str, list[float]] = {"Pass": [], "Fail": []}
    for seed in range(seeds):
        correct = played(seed=seed, clients=10, keys=keys, length=length)
        for outcome, history in (("Pass", correct), ("Fail", with_stale_read(correct))):
            started = process_time()
            assert linearizable(history, REGISTER).outcome == outcome
            taken[outcome].append(process_time() - started)
    return [
        Row(
            f"{length} operations, {outcome}, {seeds} histories",
            f"median {median(times):.2f} s, longest {max(times):.2f} s",
            f"each below {_BUDGET_S} s",
            max(times) < _BUDGET_S,
        )
        for outcome, times in taken.items()
    ]
