"""Training: the simulator beside one process that does the same arithmetic, and what judging, recording and length cost."""

import sys
from itertools import islice
from pathlib import Path
from statistics import median

from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.plugins.overrides import without_bugs
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.units import NS_PER_S
from simharness.systems.training.checkers import hub_connectivity
from simharness.systems.training.config import STRATEGIES
from simharness.systems.training.planted_bugs import SWEPT_BUGS
from simharness.systems.training.sweep import Jobs
from tests.benchmarks import training_cost
from tests.benchmarks.measuring import Row, Scale, Spread, child, cpu_seconds_of, ratio, rounds
from tests.benchmarks.meshes import KINDS, run_dropping, scratch
from tests.systems.training.sweep_rows import runs_of

_WORKERS = 8
_NAMES = {"ring": "ring", "ps": "server"}
_SHARE = {"ring": 1 / 100, "ps": 1 / 25}
"""Of the plain loop, at least: eight workers, the six invariants on the running events, no bundle."""
_JUDGED = {"ring": 1.5, "ps": 3.0}
"""Times the bare run, at most."""
_STEADY = (2, 4, 8)


def training(scale: Scale) -> list[Row]:
    """Steps and events a second of eight workers, beside the plain loop and the echo mesh, all in the same rounds."""
    virtual_ns = scale.of(NS_PER_S, NS_PER_S // 20)
    echo = training_cost.echo_mesh(KINDS, virtual_ns=scale.of(NS_PER_S, NS_PER_S // 20))
    echoed = run_dropping(echo)
    rows: list[Row] = []
    for strategy in STRATEGIES:
        bare = training_cost.job_of(strategy, _WORKERS, KINDS, virtual_ns, judged=False)
        judged = training_cost.job_of(strategy, _WORKERS, KINDS, virtual_ns, judged=True)
        steps, dispatches, _ = training_cost.run(bare, KINDS, None)
        with scratch() as bundles:
            times = rounds(
                {
                    "plain": lambda bare=bare, steps=steps: training_cost.plain_loop(bare, steps),
                    "bare": lambda bare=bare: run_dropping(bare),
                    "judged": lambda judged=judged: training_cost.run(judged, KINDS, StreamingEvaluator(judged)),
                    "dropped": lambda judged=judged: run_dropping(judged),
                    "written": lambda judged=judged, bundles=bundles: bundles.run_recording(judged),
                    "echo": lambda: run_dropping(echo),
                },
                scale.of(7, 1),
            )
        name = f"{_NAMES[strategy]} of {_WORKERS}"
        events = {"run": [dispatches / taken for taken in times["bare"]], "echo": [echoed / t for t in times["echo"]]}
        judging = ratio(times["judged"], times["plain"])
        rows += [
            Row(f"{name}: simulator / plain loop, steps a second", _share(ratio(times["bare"], times["plain"]))),
            Row(
                f"{name}: with six invariants / plain loop",
                _share(judging),
                f"at least 1/{1 / _SHARE[strategy]:.0f}",
                1 / judging.middle >= _SHARE[strategy],
            ),
            Row.at_most(
                f"{name}: time with six invariants / without", ratio(times["judged"], times["bare"]), _JUDGED[strategy]
            ),
            Row.at_least(f"{name}: events a second / echo mesh", ratio(events["run"], events["echo"]), 0.4),
            Row.at_most(f"{name}: bundle written / records dropped", ratio(times["written"], times["dropped"]), 2.0),
            Row(f"{name}: steps a second", Spread.over([steps / taken for taken in times["bare"]]).shown("")),
        ]
    cost = training_cost.oracle_cost("mlp", rounds=scale.of(9, 1))
    spread = Spread(*[cost.over_production] * 3)
    return [*rows, Row.at_most("reference of mlp, 32 samples / production gradient", spread, 60)]


def _share(spread: Spread) -> str:
    """Show times as a share of the rate: 1/n."""
    return f"1/{spread.middle:.1f} (1/{spread.high:.1f} to 1/{spread.low:.1f})"


def training_growth(scale: Scale) -> list[Row]:
    """Processor time a step with six invariants, and peak memory, as a run grows; each size in a process of its own."""
    sizes = [10, 20] if scale.tiny else [100, 1_000, 10_000]
    rows = []
    for strategy in STRATEGIES:
        costs = []
        for size in sizes:
            again = 1 if scale.tiny or size > 1_000 else 5
            spent = [child(["-m", "tests.benchmarks.training", strategy, str(size)], Path.cwd()) for _ in range(again)]
            assert all(one.code == 0 for one in spent), spent[0].output
            costs.append(median([float(one.output) for one in spent]))
            memory = max(one.memory_mib for one in spent)
            rows.append(
                Row(
                    f"{_NAMES[strategy]} of {_WORKERS}, {size:,} steps",
                    f"{costs[-1] * 1e3:.2f} ms a step, {memory:,.0f} MiB at most",
                )
            )
        worst = max(costs) / min(costs)
        what = f"{_NAMES[strategy]}: dearest / cheapest step from {sizes[0]:,} to {sizes[-1]:,}"
        rows.append(Row(what, f"{worst:.2f}x", "at most 1.3x", worst <= 1.3))
    return rows


def training_sweep(scale: Scale) -> list[Row]:
    """Runs of the sweep a second and core, each judged: every strategy and policy of some seeds."""
    jobs = Jobs("training")
    rates = []
    for first in range(0, scale.of(50, 1), 10):
        cases = [(seed, case) for seed in range(first + 1, first + scale.of(11, 2)) for case in jobs.cases]
        taken = cpu_seconds_of(lambda cases=cases: [jobs.row(*case) for case in cases])
        rates.append(len(cases) / taken)
    return [Row.at_least("runs of the sweep", Spread.over(rates), 3.0, unit=" a second")]


def training_steady(scale: Scale) -> list[Row]:
    """What invariant 4 says of honest and of eager rollbacks with `steady` at half its ticks, at its ticks, and at twice."""
    bug = next(bug for bug in SWEPT_BUGS if bug.name == "EAGER_ROLLBACK")
    eager = list(islice(runs_of(bug), scale.of(60, 2)))
    honest = [simulate(loads(emit(run.scenario), KINDS, reconfigure=without_bugs), KINDS) for run in eager]
    usual = hub_connectivity.STEADY_TICKS
    rows = []
    try:
        for ticks in _STEADY:
            hub_connectivity.STEADY_TICKS = ticks  # type: ignore[misc]  # what if it were another
            accused, caught = (sum(map(_accused, runs)) for runs in (honest, eager))
            rolled = sum(bool(_rollbacks(played)) for played in eager)
            all_honest = sum(map(_rollbacks, honest))
            what = f"{ticks} ticks{' (as shipped)' if ticks == usual else ''}"
            rows += [
                Row(f"{what}: honest runs accused", f"{accused} ({all_honest} rollbacks)", "0", accused == 0),
                Row(f"{what}: runs of an eager hub caught", f"{caught} of {rolled} that rolled back"),
            ]
    finally:
        hub_connectivity.STEADY_TICKS = usual  # type: ignore[misc]
    return rows


def _rollbacks(played: Run) -> int:
    return sum(isinstance(one, EventRecord) and one.event["kind"] == "TrainRollback" for one in played.records)


def _accused(played: Run) -> bool:
    return any(one.kind == "train_step_order" and one.outcome == "Fail" for one in played.verdicts)


if __name__ == "__main__":
    of, wanted = sys.argv[1], int(sys.argv[2])
    in_a_tenth, _, _ = training_cost.run(
        training_cost.job_of(of, _WORKERS, KINDS, NS_PER_S // 10, judged=False), KINDS, None
    )
    job = training_cost.job_of(of, _WORKERS, KINDS, NS_PER_S * wanted // (10 * in_a_tenth), judged=True)
    made, _, seconds = training_cost.run(job, KINDS, StreamingEvaluator(job))
    sys.stdout.write(f"{seconds / made}\n")
