"""Every page of the documentation works as it is printed. `tests/documents.py` explains the markers."""

import re
from pathlib import Path

import pytest

from tests.documents import PAGES, ROOT, STEPS, WITH_SERVERS, apply_diff, blocks, follow, play

NIGHTLY = (
    "docs/how-to/keep_a_regression.md",
    "docs/how-to/measure_coverage.md",
    "docs/how-to/plant_bugs.md",
    "docs/how-to/try_every_fault.md",
    "docs/tutorials/django.md",
    "docs/tutorials/flaky.md",
    "docs/tutorials/membership.md",
    "docs/tutorials/pytorch.md",
    "docs/tutorials/race.md",
    "docs/tutorials/replicated_store.md",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=[pytest.mark.nightly] if page in NIGHTLY else [])
        for page in PAGES
        if page not in WITH_SERVERS and any(item.kind in STEPS for item in blocks(page))
    ],
)
def test_a_reader_can_follow_the_page(page: str, tmp_path: Path) -> None:
    for package in re.findall(r"<!-- needs: (\w+) -->", ROOT.joinpath(page).read_text("utf-8")):
        pytest.importorskip(package)
    follow(page, tmp_path)


def test_every_block_is_tested() -> None:
    """Each block is a step, a directive of Sphinx, or has a marker that a test of its page reads."""
    tests = [path.read_text("utf-8") for path in (*ROOT.glob("tests/**/*.py"), ROOT / ".ci/run")]
    untested = [
        f"{page}:{item.line}"
        for page in PAGES
        for item in blocks(page)
        if item.kind not in STEPS
        and not item.language.startswith("{")
        and not (item.kind and any(page in test and f'"{item.kind}"' in test for test in tests))
    ]
    assert untested == []


@pytest.mark.parametrize("page", PAGES)
def test_every_link_leads_somewhere(page: str) -> None:
    """A relative link names a file of this repository, and its anchor names a heading."""
    broken = []
    for target in re.findall(r"\]\((?!https?://)([^)\s]+)\)", ROOT.joinpath(page).read_text("utf-8")):
        path, _, anchor = target.partition("#")
        file = ROOT.joinpath(page).parent / path if path else ROOT / page
        headings = re.findall(r"^#+ (.+)$", file.read_text("utf-8"), re.MULTILINE) if anchor and file.exists() else []
        anchors = [re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings]
        if not file.exists() or (anchor and anchor not in anchors):
            broken.append(target)
    assert broken == []


@pytest.mark.parametrize("text", ["$ echo a\nb\n", "$ false\n", "$ true # exits with 1\n", "$ echo a >&2\n"])
def test_a_wrong_console_block_fails(text: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError):
        play(text, tmp_path)


def test_a_diff_needs_one_place(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("a\nb\na\n")
    with pytest.raises(AssertionError, match="2 times"):
        apply_diff("-a\n+c\n", file)
    apply_diff(" b\n-a\n+c\n", file)
    assert file.read_text() == "a\nb\nc\n"
