"""What all parts of the plugin share: the options, the seed, and our attributes on test reports.

`plugin.py` imports this module in every pytest session, so it must not import the rest of
simharness. That is why results are handled here as plain data, typed `Any`. Results travel as
attributes of test reports because pytest-xdist sends those from its workers to the controller.
"""

import os
import secrets
from argparse import ArgumentTypeError
from collections.abc import Iterable, Sequence
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, Final

import pytest

from simharness.support import own_package

_SEED_KEY: Final = pytest.StashKey[int]()
SENT_SEED: Final = "simharness_seed"
"""The key in `workerinput` under which the pytest-xdist controller sends its seed to a worker."""

RECORDS_ATTRIBUTE: Final = "_simharness"
"""The test report attribute that holds the `ResultRecord` of each search, as plain data."""
WITHDRAWN_ATTRIBUTE: Final = "_simharness_refused"
"""The test report attribute that withdraws earlier Passes. It maps test ids to reasons."""


CHECKS_BYTECODE: Final = pytest.StashKey[bool]()
"""An extension sets this to False in the stash of the configuration, if it detects stale bytecode itself."""
IS_SEARCH: Final = pytest.StashKey[bool]()
"""An extension sets this in the stash of each test that runs a search, so that the test is reported like a property."""
OPTION_CHANGES: Final = pytest.StashKey[dict[str, Any]]()
"""An extension sets this in the stash of the configuration: the fields of `Options` that its own options decide."""

ERASE_BELOW: Final = "\x1b[J"
"""Erases the terminal from the cursor down, where pytest-xdist workers draw their status line."""
SHRINK_SECONDS: Final = 60
"""The default time limit for shrinking. With real servers, the run limit alone allows many minutes."""
LARGE_SHRINK_SECONDS: Final = 600
"""The default limit while a failure has many faults. A plan takes about 40 runs to shrink, and a run of a cluster takes seconds."""
_MAX_DIGITS: Final = 12


def parse_count(text: str, minimum: int = 1) -> int:
    """Convert the value of an option, or raise `ArgumentTypeError`."""
    if text.isdecimal() and len(text) > _MAX_DIGITS:
        raise ArgumentTypeError(f"has more than {_MAX_DIGITS} digits; give a smaller number")
    if not (text.isdecimal() and int(text) >= minimum):
        raise ArgumentTypeError(f"{text!r} is not an integer of at least {minimum}")
    return int(text)


OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "--sim-profile": {"metavar": "NAME", "help": "search size: fix, dev, ci or nightly (default: dev)"},
    "--sim-seconds": {"metavar": "N", "type": parse_count, "help": "search each property for N seconds of wall time"},
    "--sim-examples": {"metavar": "N", "type": parse_count, "help": "run N examples of each property"},
    "--sim-all-faults": {"action": "store_true", "help": "run a service test until every single fault has been tried"},
    "--sim-resume": {"action": "store_true", "help": "with --hypothesis-seed: resume a list where that search did"},
    "--sim-keep-going": {"action": "store_true", "help": "continue after a failure, and report each distinct one"},
    "--sim-shrink-seconds": {
        "metavar": "N",
        "type": partial(parse_count, minimum=0),
        "help": f"wall time to shrink, or 0 (default: {SHRINK_SECONDS}; up to {LARGE_SHRINK_SECONDS} for servers)",
    },
    "--sim-jobs": {
        "metavar": "N",
        "type": parse_count,
        "help": "run a service test in up to N processes (default: one per core)",
    },
    "--sim-dask": {
        "metavar": "ADDRESS",
        "help": "also search on this Dask cluster",
    },
    "--sim-check-determinism": {"action": "store_true", "help": "run every example twice to check determinism"},
    "--sim-no-snapshots": {"action": "store_true", "help": "cold-start the services in each example"},
    "--sim-fail-unreached": {"action": "store_true", "help": "fail if a required fault or event never occurs"},
    "--sim-no-skip": {"action": "store_true", "help": "fail, not skip, a test whose server or package is missing"},
    "--sim-artefacts": {"metavar": "DIR", "help": "directory for failures and verdicts (default: .simharness)"},
    "--sim-json": {"metavar": "PATH", "help": "write the result of each search to a JSON file"},
    "--sim-option": {
        "metavar": "SYSTEM.NAME=VALUE",
        "action": "append",
        "help": "set a packaged system's option on all its peers (repeatable)",
    },
    "--bug": {"metavar": "NAME", "action": "append", "help": "enable a planted bug (repeatable)"},
}
"""The command-line options, each with its keyword arguments for `addoption`."""


def extension_plugins() -> list[ModuleType]:
    """Return the pytest plugins of the packages that extend the core. Each has `OPTIONS`, and is quick to import."""
    names = [name for name in own_package.extensions() if os.path.isdir(f"{own_package.PACKAGE}{name}/pytest_plugin")]  # noqa: PTH112  # a string
    return [import_module(f"simharness.{name}.pytest_plugin.plugin") for name in names]


def all_options() -> dict[str, dict[str, Any]]:
    """Return the options of the extensions, and `OPTIONS`."""
    return {name: settings for plugin in extension_plugins() for name, settings in plugin.OPTIONS.items()} | OPTIONS


def add_options(parser: pytest.Parser, args: Sequence[str]) -> None:
    """Add the command-line options, except those whose name the project or another plugin already uses."""
    # pytest 8 notices a clash between groups only when it parses, so we look for clashes ourselves.
    groups = (*parser._groups, parser._anonymous)  # noqa: SLF001  # pytest has no public list of options
    taken = {name for group in groups for known in group.options for name in known.names()}
    # A conftest.py that is loaded later may want this common name, so take it only if the command line asks for it.
    if not any(word.partition("=")[0] in ("--bug", "--help", "-h") for word in args):
        taken.add("--bug")
    group = parser.getgroup("simharness", "deterministic simulation")
    for name, settings in all_options().items():
        if name not in taken:
            group.addoption(name, dest=_destination(name), **settings)


def option(config: pytest.Config, name: str) -> Any:
    """Return the value of one of our command-line options; None if it was not given."""
    value = config.getoption(_destination(name), None)
    return None if value is False else value


def _destination(name: str) -> str:
    return "simharness" + name[1:].replace("-", "_")


def seed(config: pytest.Config) -> int:
    """Return the session's random seed, for searches that set none. All xdist workers share it."""
    if _SEED_KEY not in config.stash:
        sent = getattr(config, "workerinput", {}).get(SENT_SEED)
        config.stash[_SEED_KEY] = secrets.randbits(32) if sent is None else sent
    return config.stash[_SEED_KEY]


def skip_longrepr(item: pytest.Item, reason: str) -> tuple[str, int, str]:
    """Return the `longrepr` of a skipped test as pytest expects it: path, line number and reason."""
    _, zero_based_line, _ = item.location
    return str(item.path), (zero_based_line or 0) + 1, reason


def all_records(terminalreporter: Any) -> list[Any]:
    """Return the records of all searches that ran, from all workers."""
    reports = (report for group in terminalreporter.stats.values() for report in group)
    return records_in(report for report in reports if isinstance(report, pytest.TestReport))


def records_in(reports: Iterable[pytest.TestReport]) -> list[Any]:
    """Return the search records in `reports`, with each withdrawn Pass turned into Inconclusive.

    An extension may withdraw a Pass when a fixture is torn down, which may be many tests later.
    """
    records: list[Any] = []
    withdrawn: dict[str, str] = {}
    for report in reports:
        records += getattr(report, RECORDS_ATTRIBUTE, ())
        withdrawn |= getattr(report, WITHDRAWN_ATTRIBUTE, {})
    for index, record in enumerate(records):
        if record["test"] in withdrawn:
            reason = withdrawn[record["test"]]
            records[index] = {**record, "verdict": "Inconclusive", "untested": [reason], "page": ""}
    return records
