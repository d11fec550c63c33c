"""The package uses only the listed private names of Hypothesis and pytest, and only tested versions of Hypothesis."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.private_names import ADAPTER, private_names, sources_of

ROOT = Path(__file__).parent.parent


@pytest.mark.slow
def test_the_list_has_each_use_with_its_file_and_a_reason() -> None:
    uses = tomllib.loads(ROOT.joinpath("tests/private_names.toml").read_text("utf-8"))["use"]
    assert all(use["reason"] for use in uses)
    assert private_names(sources_of(ROOT)) == {(use["file"], name) for use in uses for name in use["names"]}


@pytest.mark.parametrize(
    ("file", "code", "names"),
    [
        ("stateful/x.py", "from hypothesis import given, strategies", []),
        ("stateful/x.py", "from hypothesis.stateful import rule, Rule", ["hypothesis.stateful.Rule"]),
        ("services/x.py", "def f():\n    import hypothesis.internal.compat", ["hypothesis.internal.compat"]),
        ("services/x.py", "from _pytest.outcomes import Skipped", ["_pytest.outcomes.Skipped"]),
        ("pytest_plugin/x.py", "reporter._tw, getattr(item, '_request')", ["._request", "._tw"]),
        ("pytest_plugin/x.py", "self._own = 1; other._own", []),
        (ADAPTER, "data.frozen, items.append", [".frozen"]),
    ],
)
def test_the_search_sees(file: str, code: str, names: list[str]) -> None:
    assert sorted(name for _, name in private_names({file: code})) == names


def test_a_new_release_of_hypothesis_reaches_no_user() -> None:
    dependencies = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    (allowed,) = (item.specifier for item in map(Requirement, dependencies) if item.name == "hypothesis")
    assert "6.9999" not in allowed
