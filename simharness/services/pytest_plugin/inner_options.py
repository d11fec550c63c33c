"""Splits pytest's options between the two sessions of `--simulate`.

The outer session is the one that the user started. It selects, distributes, repeats and reports
tests. The inner session runs one test inside the simulator, and gets all the other options.

Options reach the inner session in two ways. The outer session filters its command line with
`inner_arguments`. The inner session also reads `addopts` from the project's configuration, and
undoes the outer options among them with `reset_outer_options`.
"""

import argparse
import os
import shlex
from pathlib import Path
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol  # plugins that replace the protocol have no public way to run it

_OUTER_GROUPS: Final = (
    *("simharness", "terminal reporting", "cacheprovider"),
    *("xdist", "cov", "rerunfailures", "jsonreport"),
)
"""The option groups of pytest and its plugins that belong to the outer session."""
_OUTER_OPTIONS: Final = (
    *("-k", "-m", "-x", "--maxfail", "--deselect", "--ignore", "--ignore-glob", "--pyargs", "--keep-duplicates"),
    *("--lf", "--ff", "--nf", "--lfnf", "--cache-clear", "--sw", "--sw-skip", "--sw-reset"),
    *("--pdb", "--pdbcls", "--trace", "--debug", "--log-file", "--basetemp", "--store-durations"),
    *("--hypothesis-seed", "--hypothesis-show-statistics"),
)
"""Individual options from other groups that belong to the outer session."""
_FAILURE_TEXT_OPTIONS: Final = ("-v", "--tb", "-l", "--no-showlocals", "--full-trace")
"""Exceptions to `_OUTER_GROUPS`: these shape the failure text, which the inner session writes."""


def _all_actions(config: pytest.Config) -> list[argparse.Action]:
    """Return the argparse action of every option that pytest and its plugins define."""
    parser: Any = config._parser  # noqa: SLF001  # pytest has no public list of options
    argparse_parser = getattr(parser, "optparser", None) or parser._getparser()  # noqa: SLF001  # as above; for pytest 8
    return [action for action in argparse_parser._actions if action.option_strings]  # noqa: SLF001  # as above


def _outer_actions(config: pytest.Config) -> list[argparse.Action]:
    names: set[str] = set(_OUTER_OPTIONS)
    for group in config._parser._groups:  # noqa: SLF001  # pytest has no public list of options
        if group.name in _OUTER_GROUPS:
            for option in group.options:
                names.update(option.names())
    return [
        action
        for action in _all_actions(config)
        if names.intersection(action.option_strings)
        and not set(_FAILURE_TEXT_OPTIONS).intersection(action.option_strings)
    ]


def inner_arguments(config: pytest.Config) -> list[str]:
    """Return the command-line options for the inner session, with project paths made relative.

    Only argparse can tell an option's value from a test path. So the command line is parsed again,
    by a copy of pytest's parser whose actions simply record what they are given.
    """
    outer_names = [name for action in _outer_actions(config) for name in action.option_strings]
    forwarded: list[str] = []

    def make_relative(value: str) -> str:
        is_in_project = Path(value).is_relative_to(config.rootpath)
        return os.path.relpath(value, config.invocation_params.dir) if is_in_project else value

    class ForwardOption(argparse.Action):
        def __call__(self, _parser: object, _namespace: object, values: Any, option_string: str | None = None) -> None:
            if option_string is None or option_string in outer_names:
                return
            if not isinstance(values, str):  # a flag, or an option with a list of values
                forwarded.append(option_string)
                forwarded.extend(make_relative(value) for value in values or ())
            elif option_string.startswith("--"):
                forwarded.append(f"{option_string}={make_relative(values)}")
            else:
                forwarded.extend((option_string, make_relative(values)))

    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, fromfile_prefix_chars="@")
    for action in _all_actions(config):
        parser.add_argument(*action.option_strings, nargs=action.nargs, action=ForwardOption, dest=action.dest)
    parser.parse_known_args(
        [*shlex.split(os.environ.get("PYTEST_ADDOPTS", "")), *map(str, config.invocation_params.args)]
    )
    return forwarded


def reset_outer_options(config: pytest.Config, values: argparse.Namespace) -> None:
    """Reset the outer session's options in `values` to their defaults."""
    outer = _outer_actions(config)
    # Options can share a destination, like `-q` and `-v`. Leave it alone if an inner option uses it.
    inner_destinations = {action.dest for action in _all_actions(config) if action not in outer}
    for action in reversed(outer):  # as in argparse, the first option's default wins
        if action.dest not in inner_destinations:
            setattr(values, action.dest, action.default)


def run_once(item: pytest.Item, next_item: pytest.Item | None) -> list[pytest.TestReport]:
    """Run the setup, the call and the teardown of a test, as pytest does without plugins that repeat a failed test."""
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    reports = runtestprotocol(item, nextitem=next_item)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return reports
