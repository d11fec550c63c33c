"""`simharness bugs`: check that the tests find deliberately planted bugs.

Each packaged system (such as SWIM) declares bugs that can be switched on. For each bug, this
command searches for a failing scenario within the bug's budget of runs, saves the shrunk scenario,
and prints a table row. `sweep/planted_bugs.py` does the search. With PATCH_DIR, the bugs are
patches to the user's own project instead, and `patched_project.py` takes over.
"""

import argparse
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from simharness.cli import arguments, formatting, patched_project
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.cli.stdio import print_error
from simharness.simulator.bundle.files import check_output_file, write_file
from simharness.simulator.plugins import registry
from simharness.support.errors import UnavailableError, choose
from simharness.support.units import NS_PER_S
from simharness.sweep.ordered_map import ordered_map
from simharness.sweep.planted_bugs import BugRow, Detection, PlantedBug, bugs_of

_FILE_MARK: Final = "# Planted bug "
"""The start of every file that this command writes. Other files are never overwritten."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument(
        "patches", nargs="?", metavar="PATCH_DIR", help="directory of patches, one bug each (default: built-in bugs)"
    )
    parser.add_argument("tests", nargs="*", metavar="TEST", help="with PATCH_DIR: the tests to run (default: all)")
    parser.add_argument("--system", default="all", metavar="NAME", help="only this packaged system (default: all)")
    parser.add_argument("--bug", metavar="NAME", action="append", default=[], help="only this bug (repeatable)")
    parser.add_argument("--list", action="store_true", help="list the bugs and what each one breaks")
    parser.add_argument(
        "--jobs",
        type=arguments.small_count,
        metavar="N",
        help="without PATCH_DIR: worker processes (default: one per core)",
    )
    parser.add_argument("--out", metavar="DIR", help="directory for the shrunk scenarios (default: .simharness/bugs)")


def run(args: argparse.Namespace) -> int:
    """Search for the bugs. Exit with 1 if a search has any `PlantedBug.problems`, such as a missed bug."""
    if args.patches is not None:
        return patched_project.run(args)
    chosen = _select_bugs(args)
    if args.list:
        return _print_list(chosen, as_json=args.json)
    chosen = _drop_unavailable(chosen, may_skip=args.system == "all" and not args.bug)
    for _, bug in chosen:
        check_output_file(
            _scenario_path(args, bug), lambda data: data.startswith(_FILE_MARK.encode()), by="simharness bugs"
        )

    rows: list[BugRow] = []
    problems: list[str] = []
    width = max(len(bug.title) for _, bug in chosen)
    if not args.json:
        print(f"{'system':<10}  {'bug':<{width}}  {'runs':>6}  {'budget':>6}  seconds  without bug   found by")
    for (system, bug), (search, seconds) in zip(chosen, _search_all(args, [bug for _, bug in chosen]), strict=True):
        if search.scenario:
            text = f"{_FILE_MARK}{bug.name}, found by {search.by}.\n{search.scenario}"
            write_file(_scenario_path(args, bug), text.encode())
        row = _make_row(system, bug, search, seconds)
        rows.append(row)
        problems += bug.problems(search)
        if not args.json:
            _print_row(row, bug, width)

    if args.json:
        formatting.print_json(msgspec.to_builtins(rows))
    else:
        for problem in problems:
            print(f"wrong        {problem}")
        print(f"found        {sum(row.found for row in rows)} of {len(rows)}")
    return FAILED if problems else PASSED


def _print_row(row: BugRow, bug: PlantedBug, title_width: int) -> None:
    found_by = row.by
    if not found_by:
        found_by = "nothing (exempt)" if row.exempt else "NOTHING"
    without_bug = row.without_bug or ""
    figures = f"{row.runs:>6}  {bug.budget:>6}  {row.seconds:>7}"
    print(f"{row.system:<10}  {bug.title:<{title_width}}  {figures}  {without_bug:<12}  {found_by}", flush=True)


def _select_bugs(args: argparse.Namespace) -> list[tuple[str, PlantedBug]]:
    """Return `(system name, bug)` for each selected bug. Bug names are case-insensitive.

    Raises:
        InputError: If a system or a bug is unknown.
    """
    systems = [name for name, declared in registry.plugins().items() if declared.bugs]
    system = choose(args.system, (*systems, "all"), what="system", field="--system")
    bugs = bugs_of(systems if system == "all" else [system])
    names = {bug.name.upper(): bug.name for _, bug in bugs}
    wanted = [choose(names.get(name.upper(), name), names.values(), what="bug", field="--bug") for name in args.bug]
    return [(system, bug) for system, bug in bugs if not wanted or bug.name in wanted]


def _drop_unavailable(bugs: Sequence[tuple[str, PlantedBug]], *, may_skip: bool) -> list[tuple[str, PlantedBug]]:
    """Return the bugs of the systems that can run here, and print why the others cannot.

    Raises:
        UnavailableError: If a system cannot run, and it was asked for or no other system is left.
    """
    errors: dict[str, UnavailableError] = {}
    for system, bug in bugs:
        try:
            bug.target()  # loaded only to see whether the system can run
        except UnavailableError as error:
            errors[system] = error
    runnable = [(system, bug) for system, bug in bugs if system not in errors]
    for system, reason in errors.items():
        if not (may_skip and runnable):
            raise reason
        print_error(f"skipped the bugs of {system}: {reason}")
    return runnable


def _search_all(args: argparse.Namespace, bugs: Sequence[PlantedBug]) -> Iterator[tuple[Detection, int]]:
    """Search for the bugs in parallel, and yield the results in order, each with its seconds."""
    jobs = min(args.jobs or os.cpu_count() or 1, len(bugs))
    return map(_timed_search, bugs) if jobs == 1 else ordered_map(_timed_search, iter(bugs), jobs)


def _timed_search(bug: PlantedBug) -> tuple[Detection, int]:
    started = time.monotonic_ns()
    search = bug.search(bug.budget)
    elapsed_ns = time.monotonic_ns() - started
    return search, (elapsed_ns + NS_PER_S // 2) // NS_PER_S


def _make_row(system: str, bug: PlantedBug, search: Detection, seconds: int) -> BugRow:
    return BugRow(
        system=system,
        bug=bug.name,
        variant=bug.variant,
        found=search.by is not None,
        exempt=bool(bug.exempt),
        by=search.by,
        runs=search.runs,
        size=search.size,
        without_bug=search.without_bug,
        seconds=seconds,
    )


def _scenario_path(args: argparse.Namespace, bug: PlantedBug) -> Path:
    variant_words = bug.variant.replace(",", "").split()
    stem = "-".join([bug.name, *variant_words])
    return Path(args.out or ".simharness/bugs", f"{stem}.toml")


def _print_list(bugs: Sequence[tuple[str, PlantedBug]], *, as_json: bool) -> int:
    """Print what each planted bug breaks, without a search."""
    # The variants of a bug share its name, and are listed once.
    by_name = {(system, bug.name): bug for system, bug in bugs}
    if as_json:
        entries = [{"system": system, "bug": name, "breaks": bug.breaks} for (system, name), bug in by_name.items()]
        formatting.print_json(entries)
        return PASSED
    width = max(len(name) for _, name in by_name)
    for (system, name), bug in by_name.items():
        print(f"{system:<10}  {name:<{width}}  {bug.breaks}")
    return PASSED
