"""Saved files and events name none of our modules, so they survive an edit or a move of our code."""

import re
import textwrap
import traceback
from pathlib import Path

import pytest

from simharness.simulator.checks.named_check import with_parameters
from simharness.simulator.scenario_files.named_check import import_check
from simharness.support import own_package
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError
from simharness.support.internal_names import without_internals
from tests.stateful.running import REPO

PUBLIC_PROGRAM = r'simharness\.systems\.training\.pytorch"'
"""The machines of a `pytorch.Cluster` run the package that its test imports, so that name cannot change either."""
INTERNAL_NAME = re.compile(rf"(?<!\.)(?!{PUBLIC_PROGRAM})simharness(?:\.[a-z_]+\.\w+|/[\w/]+\.py)")


def test_no_saved_file_of_the_repository_names_a_module() -> None:
    folders = ("docs", "examples", "properties", "scenarios", "simharness")
    files = [file.relative_to(REPO) for folder in folders for file in REPO.joinpath(folder).rglob("*.toml*")]
    kept = [file for file in files if not any(part.startswith(".") for part in file.parts)]  # not the output of runs
    assert len(kept) > 100
    assert [file for file in kept if INTERNAL_NAME.search(REPO.joinpath(file).read_text("utf-8"))] == []


@pytest.mark.slow
def test_each_of_our_checks_is_saved_by_its_name() -> None:
    decorated = re.compile(r"^@(?:sim\.)?check\b.*\ndef (\w+)", re.MULTILINE)
    sources = [file.read_text("utf-8") for file in Path(own_package.PACKAGE).rglob("*.py")]
    names = [name for source in sources for name in decorated.findall(source)]
    assert "linearizable" in names
    assert [with_parameters(import_check(name)).kind for name in names] == names


def traceback_through_our_code(*, is_in_group: bool, prefix: str) -> str:
    with pytest.raises(InputError) as raised:
        load_reference("json:missing", installed_only=True)
    error = ExceptionGroup("group", [raised.value]) if is_in_group else raised.value
    return textwrap.indent("".join(traceback.format_exception(error)), prefix)


@pytest.mark.parametrize("prefix", ["", "[rank0]: "], ids=["plain", "torch"])
@pytest.mark.parametrize("is_in_group", [False, True])
def test_a_traceback_loses_only_our_frames(is_in_group: bool, prefix: str) -> None:
    printed = without_internals(traceback_through_our_code(is_in_group=is_in_group, prefix=prefix))
    assert re.findall(r'File "(.*?)"', printed) == [__file__]
    assert 'load_reference("json:missing"' in printed
    assert "raise InputError" not in printed
    assert "simharness.InputError: " in printed
