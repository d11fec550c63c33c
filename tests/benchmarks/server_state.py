"""The processor time that reading a database server's state adds to a run from a snapshot.

`python -m tests.benchmarks.server_state [CASE...]`, with cases such as `postgres_small` or `mariadb_skewed`.
`small` has 10 tables of 10 rows. The others have 100 tables and 50,000 rows; in `skewed`, most are in the changed table.
"""

import sys
from collections.abc import Callable
from statistics import median
from typing import Final

import simharness as sim
from simharness.services.scenarios import Start, example_of
from simharness.support.run_context.process_snapshots import drop_snapshots, using_snapshots
from tests.benchmarks.guests import seeded_tables
from tests.benchmarks.shop import say
from tests.benchmarks.timed_search import family_clock
from tests.services.test_runs import scenario_of

CASES: Final = [f"{server}_{data}" for server in ("postgres", "mariadb") for data in ("small", "even", "skewed")]


def measure(case: str, clock: Callable[[], float]) -> None:
    scenario = scenario_of(getattr(seeded_tables, case))
    costs: dict[str, list[float]] = {"nothing": [], "creation": [], "shift": [], "changes": []}
    for seed, step in enumerate(["nothing"] * 2 + [*costs] * 3):
        example = example_of(scenario, Start(scenario.seed, scenario.default_link), seed, {"step": repr(step)})
        began = clock()
        with using_snapshots() as use:
            run = sim.simulate(example)
        assert run.trace.of_kind("TestReturned"), run.trace.of_kind("ProgramFailed")
        if seed >= 2:  # the first runs make the snapshot
            assert use.is_reused, use.not_copied
            costs[step].append(clock() - began)
    drop_snapshots()
    assert sim.simulate(example).digest == run.digest
    base = median(costs.pop("nothing"))
    say(f"{case}: run {base:.2f} s, " + ", ".join(f"{step} {median(s) - base:+.2f} s" for step, s in costs.items()))


if __name__ == "__main__":
    processor_clock = family_clock()
    for name in sys.argv[1:] or CASES:
        measure(name, processor_clock)
