"""`--help`, and the reference pages that are generated from it."""

import re

import pytest

from simharness.cli.main import COMMANDS, build_parser
from simharness.search.options import PROFILES
from simharness.simulator.plugins.registry import names
from tests.documents import ROOT
from tests.generated_pages import PAGES, PART, commands, help_texts, parts, pytest_options, regenerated
from tests.optional_packages import needs_packages


def test_each_help_text_is_one_short_line() -> None:
    texts = {(name, "summary"): parser.description for name, parser in commands().items()}
    for name, parser in (commands() | {"pytest": pytest_options()}).items():
        texts |= {(name, syntax): text for syntax, text in help_texts(parser).items()}
    assert {key: text for key, text in texts.items() if not 0 < len(text or "") <= 72} == {}


def test_the_help_lists_each_command_once_under_its_purpose() -> None:
    groups = {}
    for section in build_parser(["--help"]).format_help().split("\n\n"):
        heading, _, body = section.partition(":\n")
        groups[heading] = re.findall(r"^  ([a-z]+) ", body, re.MULTILINE)
    assert groups["understand a failure"] == ["view", "explain", "shrink"]
    assert "swim" in groups["commands of installed systems"]
    assert [name for group in groups.values() for name in group] == [*dict.fromkeys([*COMMANDS, *names("commands")])]


@pytest.mark.parametrize("page", PAGES)
@needs_packages("processes", "services", "live", "systems/training", "systems/supervisor")
def test_the_page_is_up_to_date(page: str) -> None:
    assert ROOT.joinpath(page).read_text("utf-8") == regenerated(page), "run `python -m tests.generated_pages`"


@needs_packages("processes", "services", "live", "systems/training", "systems/supervisor")
def test_each_command_has_a_section() -> None:
    shown = [name for page in PAGES for name in PART.findall(ROOT.joinpath(page).read_text("utf-8"))]
    assert sorted(shown) == sorted(parts())


def test_the_table_of_profiles() -> None:
    text = ROOT.joinpath("docs/reference/pytest.md").read_text("utf-8")
    for name, profile in PROFILES.items():
        examples = f"{profile.percent / 100:g} x `max_examples`"
        if profile.limit:
            examples += f", from {profile.examples(10)} to {profile.limit}"
        seed, shrinks = "0" if profile.derandomize else "random", "yes" if profile.shrinks else "no"
        assert f"| `{name}` | {examples} | {seed} | {shrinks} |" in text
