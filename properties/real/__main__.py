"""Replay the saved files of real systems, each system in an environment of its own.

Prints a line for each entry. The exit code is 1 if a result is not the expected one, or if a test cannot run on this
machine. PYTEST_ADDOPTS passes options to pytest, such as --sim-examples=10.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree as ET

from properties.real.entries import Entry, read_entries
from properties.real.environments import CommandFailedError, Environment, environment
from properties.real.tables import table_of_entries
from simharness.support.errors import InputError, UsageError


def run_pytest(packages: Environment, what: str, entry: Entry, *arguments: str | Path, must_pass: bool = False) -> int:
    """Run pytest in the folder of an entry, and return the number of tests.

    Raises:
        CommandFailedError: If a test fails or is skipped. With `must_pass`, also after an expected failure.
    """
    report = packages.directory / f"{what}.xml"
    options = "-ra", "--sim-no-skip", f"--junit-xml={report}"
    packages.run(what, "python", "-P", "-m", "pytest", *options, *arguments, cwd=entry.folder)
    tests = ET.parse(report)  # noqa: S314  # pytest has just written it
    for skipped in tests.iter("skipped"):  # `--sim-no-skip` does not forbid the marker `skipif`
        if must_pass or skipped.get("type") != "pytest.xfail":
            raise CommandFailedError(f"{what}: a test has not passed: {skipped.get('message')}")
    return len(tests.findall(".//testcase"))


def replay(entry: Entry) -> int:
    """Check that each saved file gives the result that its header expects. Return their number."""
    if not (files := entry.files("*.toml")):
        return 0
    return run_pytest(environment(entry.name, entry.dependencies, python=entry.python), "replay", entry, *files)


def search(entry: Entry) -> int:
    """Check that the tests find only the failures that their markers expect. Return the number of tests."""
    return run_pytest(
        environment(entry.name, entry.dependencies, python=entry.python),
        "search",
        entry,
        "--sim-all-faults",
        *entry.tests,
    )


def confirm(entry: Entry) -> int:
    """Check that each `confirm.py` shows its bug without the simulator. Return their number."""
    scripts = entry.files("confirm.py")
    for script in scripts:
        packages = environment(entry.name, entry.dependencies, python=entry.python)
        packages.run(f"confirm-{script.parent.name}", "python", script, cwd=entry.folder)
    return len(scripts)


def check_fixes(entry: Entry) -> int:
    """Check that each file passes with its `fix.patch`, and the tests with each fixed release. Return the number of fixes."""
    patches = entry.files("fix.patch")
    for patch in patches:
        packages = environment(
            f"{entry.name}-{patch.parent.name}-patched", entry.dependencies, patch, python=entry.python
        )
        packages.run("fixed", "python", "-m", "simharness", "run", patch.with_name("scenario.toml"), cwd=entry.folder)
    releases = [finding for finding in entry.findings if finding.fixed_in]
    for finding in releases:  # by a search, because a file names lines of the faulty release
        packages = environment(f"{entry.name}-{finding.name}-fixed", finding.fixed_in, python=entry.python)
        run_pytest(packages, "fixed", entry, *entry.tests, must_pass=True)
    return len(patches) + len(releases)


def select_entries(names: Sequence[str]) -> list[Entry]:
    """Return the entries that have one of these names, or are in such a folder. Without names, return all."""
    entries = read_entries().values()
    known = sorted({name for entry in entries for name in (entry.name, entry.folder.name)})
    if unknown := [name for name in names if name not in known]:
        raise UsageError("NAME", f"no entry has the name {unknown[0]}; choose from {', '.join(known)}")
    return [entry for entry in entries if not names or {entry.name, entry.folder.name} & {*names}]


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m properties.real", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="an entry or a folder (default: all)")
    modes = parser.add_mutually_exclusive_group()
    for option, action, text in (
        ("--search", search, "run the tests, until each single fault was tried"),
        ("--confirm", confirm, "run each confirm.py, on real servers"),
        ("--fixed", check_fixes, "check each fix.patch and each fixed release"),
    ):
        modes.add_argument(option, dest="action", action="store_const", const=action, default=replay, help=text)
    modes.add_argument("--table", action="store_true", help="print the table of the entries")
    options = parser.parse_args(arguments)
    try:
        entries = select_entries(options.names)
    except InputError as error:
        sys.stderr.write(f"{error}\n")
        return 2
    if options.table:
        sys.stdout.write(f"{table_of_entries(entries, Path.cwd())}\n")
        return 0
    code = 0
    for entry in entries:
        try:
            count = options.action(entry)
            result = f"{count} as expected" if count else "nothing to run"
        except CommandFailedError as error:
            result, code = f"FAILED {error}", 1
        sys.stdout.write(f"{entry.name:22} {result}\n")
        sys.stdout.flush()
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
