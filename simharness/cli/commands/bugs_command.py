"""`simharness bugs`: search for planted bugs, and show which are found (ruling K1)."""

import argparse
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from simharness.cli import arguments, formatting, patched_project
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.cli.stdio import print_error
from simharness.simulator.bundle.files import check_output_file, write_file
from simharness.simulator.plugins import registry
from simharness.support.errors import UnavailableError, choose
from simharness.support.units import NS_PER_S
from simharness.sweep.planted_bugs import BugRow, Detection, PlantedBug, bugs_of
from simharness.sweep.process_pool import parallel_map

_MARK: Final = "# Planted bug "


class _TimedSearch(NamedTuple):
    """The result of a search, and how long it took."""

    search: Detection
    seconds: int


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
    """Search for the planted bugs, or only list them; exit 1 if one is not found, or its file fails without it."""
    if args.patches is not None:
        return patched_project.run(args)
    chosen = _chosen(args)
    if args.list:
        return _print_list(chosen, as_json=args.json)
    chosen = _available(chosen, may_skip=args.system == "all" and not args.bug)
    for _, bug in chosen:
        check_output_file(_path(args, bug), lambda data: data.startswith(_MARK.encode()), by="simharness bugs")
    rows, problems = list[BugRow](), list[str]()
    width = max(len(bug.title) for _, bug in chosen)
    if not args.json:
        print(f"{'system':<10}  {'bug':<{width}}  {'runs':>6}  {'budget':>6}  seconds  without bug   found by")
    for (system, bug), result in zip(chosen, _search_all(args, [bug for _, bug in chosen]), strict=True):
        row = _row(system, bug, result)
        rows.append(row)
        problems += bug.problems(result.search)
        if not args.json:
            by = row.by or ("nothing (exempt)" if row.exempt else "NOTHING")
            figures = f"{row.runs:>6}  {bug.budget:>6}  {row.seconds:>7}  {row.without_bug or '':<12}"
            print(f"{system:<10}  {bug.title:<{width}}  {figures}  {by}", flush=True)
    if args.json:
        formatting.print_json(msgspec.to_builtins(rows))
    else:
        for problem in problems:
            print(f"wrong        {problem}")
        print(f"found        {sum(row.found for row in rows)} of {len(rows)}")
    return FAILED if problems else PASSED


def _chosen(args: argparse.Namespace) -> list[tuple[str, PlantedBug]]:
    """Return the planted bugs that the command line names, each with its system. Bug names may be in any case.

    Raises:
        InputError: If a system or a bug is unknown.
    """
    with_bugs = [name for name, declared in registry.plugins().items() if declared.bugs]
    system = choose(args.system, (*with_bugs, "all"), what="system", field="--system")
    bugs = bugs_of(with_bugs if system == "all" else [system])
    names = {bug.name.upper(): bug.name for _, bug in bugs}
    wanted = [choose(names.get(name.upper(), name), names.values(), what="bug", field="--bug") for name in args.bug]
    return [(system, bug) for system, bug in bugs if not wanted or bug.name in wanted]


def _available(bugs: Sequence[tuple[str, PlantedBug]], *, may_skip: bool) -> list[tuple[str, PlantedBug]]:
    """Return the bugs of the systems that can run here, and print why the others cannot.

    Raises:
        UnavailableError: If a system cannot run, and it was asked for or no other system is left.
    """
    errors: dict[str, UnavailableError] = {}
    for system, bug in bugs:
        try:
            bug.target()
        except UnavailableError as error:
            errors[system] = error
    left = [(system, bug) for system, bug in bugs if system not in errors]
    for system, reason in errors.items():
        if not (may_skip and left):
            raise reason
        print_error(f"skipped the bugs of {system}: {reason}")
    return left


def _search_all(args: argparse.Namespace, bugs: Sequence[PlantedBug]) -> Iterator[_TimedSearch]:
    """Search for each bug, one in each process, and write the scenario files."""
    jobs = min(args.jobs or os.cpu_count() or 1, len(bugs))
    results = map(_search, bugs) if jobs == 1 else parallel_map(_search, iter(bugs), jobs)
    for bug, result in zip(bugs, results, strict=True):
        if result.search.scenario:
            text = f"{_MARK}{bug.name}, found by {result.search.by}.\n{result.search.scenario}"
            write_file(_path(args, bug), text.encode())
        yield result


def _search(bug: PlantedBug) -> _TimedSearch:
    started = time.monotonic_ns()
    search = bug.search(bug.budget)
    return _TimedSearch(search, (time.monotonic_ns() - started + NS_PER_S // 2) // NS_PER_S)


def _row(system: str, bug: PlantedBug, result: _TimedSearch) -> BugRow:
    search = result.search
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
        seconds=result.seconds,
    )


def _path(args: argparse.Namespace, bug: PlantedBug) -> Path:
    """Return the scenario file of a bug."""
    return Path(args.out or ".simharness/bugs", "-".join([bug.name, *bug.variant.replace(",", "").split()]) + ".toml")


def _print_list(bugs: Sequence[tuple[str, PlantedBug]], *, as_json: bool) -> int:
    """Print what each planted bug breaks, without a search."""
    lines = {(system, bug.name): bug for system, bug in bugs}
    if as_json:
        named = [{"system": system, "bug": name, "breaks": bug.breaks} for (system, name), bug in lines.items()]
        formatting.print_json(named)
        return PASSED
    width = max(len(name) for _, name in lines)
    for (system, name), bug in lines.items():
        print(f"{system:<10}  {name:<{width}}  {bug.breaks}")
    return PASSED
