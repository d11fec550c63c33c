"""The options that all sweeps share: seeds, processes and the row file."""

import argparse

from simharness.cli import arguments
from simharness.model.errors import UsageError


def add_seed_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that every sweep has: seeds, processes and the row file."""
    parser.add_argument("--seeds", metavar="A..B", help="seeds from A to B, B excluded")
    parser.add_argument("--seed", type=arguments.unsigned, help="this one seed")
    parser.add_argument("--jobs", type=arguments.small_count, metavar="N", help="processes (one a core)")
    parser.add_argument(
        "--dask",
        nargs="?",
        const="",
        metavar="ADDRESS",
        help="run on the Dask cluster of this scheduler; without ADDRESS on a local one (extra `dask`)",
    )
    parser.add_argument("--out", metavar="FILE", help="row file, NDJSON; a sweep that was stopped goes on from it")


def chosen_seeds(args: argparse.Namespace) -> tuple[int, int]:
    """Return the first seed of a sweep, and the one after its last.

    Raises:
        UsageError: If not exactly one of `--seeds` and `--seed` was given.
    """
    if (args.seeds is None) == (args.seed is None):
        raise UsageError("--seeds", "give either --seeds A..B or --seed S")
    return seeds(args.seeds) if args.seeds is not None else (args.seed, args.seed + 1)


def seeds(text: str) -> tuple[int, int]:
    """Read `A..B`, half-open, or `A` for one seed.

    Raises:
        InputError: If it is neither, or empty.
    """
    low, dots, high = text.partition("..")
    try:
        first = int(low, 0)
        last = int(high, 0) if dots else first + 1
    except ValueError:
        first, last = 0, 0
    if not 0 <= first < last <= 1 << 64:
        rule = f"{text!r} is no range of seeds; write A..B with 0 <= A < B <= 2**64, B excluded, or one seed"
        raise UsageError("--seeds", rule)
    return first, last
