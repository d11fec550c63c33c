"""Runs until a sweep finds a planted bug, blind and guided.

`python -m tests.benchmarks.guided_search [BUG...]` prints the medians of five sweeps, for the planted bugs of Raft and SWIM.
"""

import sys
from collections.abc import Sequence
from statistics import geometric_mean, median
from typing import Final

from simharness.properties import session_options
from simharness.properties.example_id import ExampleId
from simharness.properties.registry import property_named
from simharness.properties.seeded_examples import examples_of_machine
from simharness.properties.session_options import KINDS, Options
from simharness.sweep.guided_search import Guide
from simharness.sweep.seed_run import Source, row_of
from simharness.systems.raft import planted_bugs as raft
from simharness.systems.raft.strategies import LINK, clusters
from simharness.systems.swim import planted_bugs as swim

MOST_RUNS: Final = 300
FIRST_SEEDS: Final = range(0, 5_000, 1_000)


def runs_until_found(source: Source, first: int, most: int) -> tuple[int, int]:
    """Return the runs of a blind and of a guided sweep, each at most `most`. Examples that both have run once."""
    rows = {}
    guide = Guide(first, first + most)

    def fails(seed: int, example: ExampleId) -> bool:
        if example not in rows:
            rows[example] = row_of(source, seed, KINDS, example)
        return rows[example]["outcome"] in ("Fail", "Abort", "Diverged")

    blind = next((run + 1 for run in range(most) if fails(first + run, ExampleId(first + run))), most)
    for seed, example in guide:
        if fails(seed, example):
            return blind, seed - first + 1
        guide.learn(rows[example])
    return blind, most


def main(names: Sequence[str]) -> None:
    """Print a row for each bug, and the geometric mean of the ratios."""
    ratios = []
    for bug in [bug for bug in (*raft.BUGS, *swim.BUGS) if bug.name in names or not names]:
        if bug in raft.BUGS:
            machine, options = (
                type("Raft", (property_named(bug.searched_with),), {"scenarios": clusters(LINK, bug.name)}),
                Options(),
            )
        else:
            machine, options = property_named(bug.searched_with), Options(swim_defects=(bug.name,))
        with session_options.using(options):
            source = examples_of_machine(bug.name, machine)
            blind, guided = zip(*[runs_until_found(source, first, MOST_RUNS) for first in FIRST_SEEDS], strict=True)
        ratios.append(median(guided) / median(blind))
        sys.stdout.write(f"{bug.name:<28} blind {median(blind):>3} {blind}  guided {median(guided):>3} {guided}\n")
        sys.stdout.flush()
    sys.stdout.write(f"guided / blind: {geometric_mean(ratios):.2f}\n")


if __name__ == "__main__":
    main(sys.argv[1:])
