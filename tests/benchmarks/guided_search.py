"""Runs until a sweep finds a planted bug, blind and guided: the median of five sweeps, for each bug of each system.

`python -m tests.benchmarks.guided_search [SYSTEM | BUG]...` takes about half an hour of one core with the compiled build.
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from statistics import geometric_mean
from types import SimpleNamespace
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.core.code_reference import load_reference
from simharness.core.garbage_collection import collect_rarely
from simharness.core.rng import Root
from simharness.properties import session_options
from simharness.properties.registry import property_named
from simharness.properties.seeded_examples import Example, examples_of_machine
from simharness.properties.session_options import KINDS, Options
from simharness.registry import PLANTED_BUGS
from simharness.sweep.guided_search import ExampleId
from simharness.sweep.resumable import rows_of_seeds
from simharness.sweep.seed_run import Row, row_of

FIRST_SEEDS: Final = range(0, 500_000, 100_000)
MOST_RUNS: Final = {"raft": 600, "supervisor": 8_000, "swim": 300, "training": 100}
"""A search that has found nothing by then counts as this number."""
RARITIES: Final = {"up to 16 runs": range(17), "17 to 99 runs": range(17, 100), "100 runs or more": range(100, 10**6)}
"""Groups of bugs, by the runs of the blind search."""

Run = Callable[[ExampleId], Row]


def _rows_of(source) -> Run:
    return lambda example: row_of(source, example.seed, KINDS, example.kept)


@contextmanager
def raft(bug) -> Iterator[Run]:
    from simharness.systems.raft.strategies import LINK, clusters

    machine = type("Raft", (property_named(bug.searched_with),), {"scenarios": clusters(LINK, bug.name)})
    yield _rows_of(examples_of_machine(bug.name, machine))


@contextmanager
def swim(bug) -> Iterator[Run]:
    with session_options.using(Options(swim_defects=(bug.name,))):
        yield _rows_of(examples_of_machine(bug.name, property_named(bug.searched_with)))


@contextmanager
def supervisor(bug) -> Iterator[Run]:
    from simharness.systems.supervisor.config import SupervisorDefect
    from simharness.systems.supervisor.sweep import Worlds

    yield Worlds(None, frozenset({SupervisorDefect(bug.name)})).row_of


@contextmanager
def training(bug) -> Iterator[Run]:
    """Search the bug's own mix of faults, as `simharness bugs` does, but without the schedules that were written for a bug."""
    from simharness.systems.training.config import POLICIES
    from simharness.systems.training.schedules import Case, scenario_of

    mix = replace(bug.mix, table={**bug.mix.table, "defects": [bug.name], "guards": False})

    def example(seed, log) -> Example:
        stream = Root(seed).mutation(0)
        logged = SimpleNamespace(below=lambda bound: log.unnamed(bound, stream.below(bound)))
        return Example(scenario_of(Case(seed, bug.strategy, POLICIES[logged.below(len(POLICIES))]), mix, logged))

    yield _rows_of(SimpleNamespace(name=bug.name, example=example))


SEARCHES: Final = {"raft": raft, "supervisor": supervisor, "swim": swim, "training": training}


class Cost(NamedTuple):
    """What a search takes until it finds a bug."""

    runs: int
    seconds: float
    """Processor time, the guide's own included."""


def median_cost(run: Run, most: int, offset: int, *, is_guided: bool) -> Cost:
    """Let five sweeps take turns until three have failed. That gives their median, without finishing the two longest."""
    firsts, started, runs, all_runs = [offset + first for first in FIRST_SEEDS], time.process_time(), 0, 0
    sweeps = [rows_of_seeds(first, first + most, run, 1, is_guided=is_guided, shared={}) for first in firsts]
    while runs < most and len(sweeps) > len(firsts) // 2:
        runs, all_runs = runs + 1, all_runs + len(sweeps)
        sweeps = [sweep for sweep in sweeps if next(sweep)["outcome"] in ("Pass", "Inconclusive")]
    return Cost(runs, (time.process_time() - started) * runs / all_runs)


def summary(name: str, pairs: Sequence[tuple[Cost, Cost]]) -> str:
    """Return a row for several bugs: the ratio of their total runs, the geometric mean of their ratios, and the ratio of times."""
    blind, guided = (Cost(*map(sum, zip(*costs, strict=True))) for costs in zip(*pairs, strict=True))
    mean = geometric_mean([two.runs / one.runs for one, two in pairs])
    ratios = f"ratio {guided.runs / blind.runs:.2f}  mean {mean:.2f}  time {guided.seconds / blind.seconds:.2f}"
    return f"{f'{name}, {len(pairs)} bugs':<40} blind {blind.runs:>5}  guided {guided.runs:>5}  {ratios}\n"


def main(names: Sequence[str], offset: int) -> None:
    """Print a row for each bug, for each system, by rarity, and for all. A bug with several variants counts once."""
    found: dict[str, dict[str, tuple[Cost, Cost]]] = {}
    for system, search in SEARCHES.items():
        for bug in load_reference(PLANTED_BUGS[system]):
            if bug.exempt or bug.name in found.get(system, ()) or (names and not {system, bug.name} & {*names}):
                continue
            with search(bug) as run:
                blind, guided = (median_cost(run, MOST_RUNS[system], offset, is_guided=way) for way in (False, True))
            found.setdefault(system, {})[bug.name] = blind, guided
            sys.stdout.write(f"{system:<11} {bug.name:<28} blind {blind.runs:>5}  guided {guided.runs:>5}\n")
            sys.stdout.flush()
    groups = {system: list(pairs.values()) for system, pairs in found.items()}
    every = [pair for pairs in groups.values() for pair in pairs]
    groups |= {name: [pair for pair in every if pair[0].runs in runs] for name, runs in RARITIES.items()}
    sys.stdout.writelines(summary(name, pairs) for name, pairs in (groups | {"all": every}).items() if pairs)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="SYSTEM | BUG")
    parser.add_argument("--offset", type=int, default=0, help="add this to all seeds, for an independent measurement")
    collect_rarely()
    main(**vars(parser.parse_args()))
