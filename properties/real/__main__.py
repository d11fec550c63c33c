"""Replay the saved files of real systems, each system in an environment of its own.

Prints a line for each entry. The exit code is 1 if a result is not the expected one, if a test cannot run on this
machine, or if there is nothing to run. PYTEST_ADDOPTS passes options to pytest, such as --sim-examples=10.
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


def install(entry: Entry) -> Environment:
    """Return an entry's environment. Also install its programs, and the npm packages of its `package.json`."""
    venv = environment(entry.name, entry.dependencies, python=entry.python)
    if entry.conda:
        venv.install_programs(entry.conda)
    if entry.folder.joinpath("package.json").exists():
        venv.run("npm", "npm", "install", cwd=entry.folder)
    return venv


def run_pytest(venv: Environment, step: str, entry: Entry, *arguments: str | Path, must_pass: bool = False) -> int:
    """Run pytest in an entry's folder, and return the number of tests. `step` names the log and report files.

    Raises:
        CommandFailedError: If a test fails or is skipped. With `must_pass`, also after an expected failure.
    """
    report = venv.directory / f"{step}.xml"
    options = "-ra", "--sim-no-skip", f"--junit-xml={report}"
    venv.run(step, "python", "-P", "-m", "pytest", *options, *arguments, cwd=entry.folder)
    tests = ET.parse(report)  # noqa: S314  # pytest has just written it
    for skipped in tests.iter("skipped"):  # `--sim-no-skip` does not forbid the marker `skipif`
        if must_pass or skipped.get("type") != "pytest.xfail":
            raise CommandFailedError(f"{step}: a test has not passed: {skipped.get('message')}")
    return len(tests.findall(".//testcase"))


def replay(entry: Entry) -> int:
    """Check that each saved scenario gives the result that its header expects. Return the number of scenarios."""
    scenario_files = entry.files("*.toml")
    if not scenario_files:
        return 0
    venv = install(entry)
    return run_pytest(venv, "replay", entry, *scenario_files)


def search(entry: Entry) -> int:
    """Check that the tests find only the failures that their markers expect. Return the number of tests."""
    venv = install(entry)
    options = ["--sim-all-faults"] if entry.all_faults else []
    return run_pytest(venv, "search", entry, *options, *entry.tests)


def confirm(entry: Entry) -> int:
    """Check that each `confirm.py` reproduces its bug without the simulator. Return the number of scripts."""
    scripts = entry.files("confirm.py")
    for script in scripts:
        venv = install(entry)
        venv.run(f"confirm-{script.parent.name}", "python", script, cwd=entry.folder)
    return len(scripts)


def check_fixes(entry: Entry) -> int:
    """Check that each `fix.patch` and each fixed release removes its bug. Return the number of fixes."""
    patches = entry.files("fix.patch")
    for patch in patches:
        venv = environment(
            f"{entry.name}-{patch.parent.name}-patched", entry.dependencies, [patch], python=entry.python
        )
        scenario_files = sorted(patch.parent.glob("*.toml"))
        venv.run("fixed", "python", "-m", "simharness", "run", *scenario_files, cwd=entry.folder)
    fixed_upstream = [finding for finding in entry.findings if finding.fixed_in]
    for finding in fixed_upstream:
        # Search instead of replaying, because a saved scenario refers to source lines of the faulty release.
        venv = environment(f"{entry.name}-{finding.name}-fixed", finding.fixed_in, python=entry.python)
        run_pytest(venv, "fixed", entry, *entry.tests, must_pass=True)
    return len(patches) + len(fixed_upstream)


def check_all_patches(entry: Entry) -> int:
    """Check that with all patches applied, a complete check has only accepted findings. Return the number of tests."""
    tests = entry.tests_with_accepted_file()
    if not tests:
        raise CommandFailedError("all-patches: no test has an .accepted.toml file beside it")
    patches = sorted(entry.files("fix.patch"))
    venv = environment(f"{entry.name}-all-patches", entry.dependencies, patches, python=entry.python)
    return run_pytest(venv, "all-patches", entry, *tests, "--sim-all-faults", "--hypothesis-seed=1", must_pass=True)


def select_entries(names: Sequence[str]) -> list[Entry]:
    """Return the entries whose name or folder is in `names`, or all entries if `names` is empty."""
    entries = list(read_entries().values())
    if not names:
        return entries
    known = sorted({name for entry in entries for name in (entry.name, entry.folder.name)})
    if unknown := [name for name in names if name not in known]:
        raise UsageError("NAME", f"no entry has the name {unknown[0]}; choose from {', '.join(known)}")
    return [entry for entry in entries if entry.name in names or entry.folder.name in names]


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m properties.real", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="an entry or a folder (default: all)")
    modes = parser.add_mutually_exclusive_group()
    for option, action, help_text in (
        ("--search", search, "run the tests, and try each single fault unless that takes too long"),
        ("--confirm", confirm, "run each confirm.py, on real servers"),
        ("--fixed", check_fixes, "check each fix.patch and each fixed release"),
        ("--all-patches", check_all_patches, "apply all patches, and run each test that has an accepted file in full"),
    ):
        modes.add_argument(option, dest="action", action="store_const", const=action, default=replay, help=help_text)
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
    if options.action is check_all_patches and not options.names:
        entries = [entry for entry in entries if entry.tests_with_accepted_file()]
    exit_code = total = 0
    for entry in entries:
        try:
            count = options.action(entry)
            total += count
            result = f"{count} as expected" if count else "nothing to run"
        except CommandFailedError as error:
            result = f"FAILED {error}"
            exit_code = 1
        sys.stdout.write(f"{entry.name:22} {result}\n")
        sys.stdout.flush()
    return exit_code if total else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
