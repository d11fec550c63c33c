"""The package uses only the listed private names of Hypothesis and pytest, and refuses a Hypothesis that lacks one."""

import re
import tomllib
from pathlib import Path

import hypothesis
import pytest
from packaging.requirements import Requirement

from simharness.search.draws import compatibility
from simharness.support.errors import InputError
from tests.private_names import ADAPTER, private_names, sources_of
from tests.stateful.running import STREAM_PROPERTY, project, run_pytest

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


def test_each_release_of_hypothesis_6_from_our_minimum_installs() -> None:
    dependencies = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    (allowed,) = (item.specifier for item in map(Requirement, dependencies) if item.name == "hypothesis")
    major, minor = compatibility.OLDEST
    versions = [f"{major}.{minor - 1}", f"{major}.{minor}", compatibility.NEWEST_TESTED, "6.9999", "7.0"]
    assert [version in allowed for version in versions] == [False, True, True, True, False]


def test_the_check_covers_the_adapter() -> None:
    uses = tomllib.loads(ROOT.joinpath("tests/private_names.toml").read_text("utf-8"))["use"]
    listed = {name.rpartition(".")[2] for use in uses if use["file"] == ADAPTER for name in use["names"]}
    checked = set(re.findall(r"\w+", Path(compatibility.__file__).read_text("utf-8")))
    # Losing one of these can at most change how something is printed, or raise an error.
    harmless = {"is_hypothesis_test", "max_width", "_random", "_hypothesis_internal_settings_applied"}
    assert listed - checked == harmless


@pytest.mark.parametrize(
    ("target", "value", "problem"),
    [
        ("hypothesis.__version_info__", (6, 112, 0), "is older than 6.170"),
        ("hypothesis.database.choices_from_bytes", None, "has no `hypothesis.database.choices_from_bytes`"),
        ("hypothesis.stateful.RuleBasedStateMachine.bundle", None, "has no `Machine.bundle`"),
    ],
)
def test_an_unusable_hypothesis_is_named(monkeypatch, target, value, problem) -> None:
    monkeypatch.setattr(target, value) if value else monkeypatch.delattr(target)
    with pytest.raises(InputError, match=rf"Hypothesis {hypothesis.__version__}: {problem}.* Run `pip install"):
        compatibility.require_known_internals()


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--sim-examples=3",)])
def test_pytest_shows_that_error_without_a_traceback(tmp_path, options) -> None:
    project(tmp_path, test_stream=STREAM_PROPERTY, breaks="import hypothesis.database as d; del d.choices_to_bytes")
    done = run_pytest(tmp_path, "-q", "-p", "breaks", *options)
    output = done.stdout + done.stderr
    assert done.returncode in (pytest.ExitCode.INTERRUPTED, pytest.ExitCode.USAGE_ERROR)
    assert "has no `hypothesis.database.choices_to_bytes`" in output
    assert "simharness/" not in output
