"""Every section and ruling that a text of this repository cites is in `docs/specification/`."""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

import pytest

from tests.documents import ROOT

SPECIFICATION: Final = ROOT.joinpath("docs", "specification")
PAGES: Final = {path.stem: path.read_text("utf-8") for path in sorted(SPECIFICATION.glob("*.md"))}

SECTION: Final = r"\d+[A-Z]?(?:\.\d+)*"
RULING: Final = r"[A-Z]\d+"
AND: Final = r"(?:, and |, | and | to |-)"
CITATION: Final = re.compile(
    rf"§(?P<paragraph>{SECTION})(?P<system> of the design)?"
    rf"|\b[Rr]ulings? (?P<rulings>{RULING}(?:{AND}{RULING})*)\b"
    rf"|\bdesign, sections? (?P<sections>{SECTION}(?:{AND}{SECTION})*)"
    rf"|\b[Ss]ection (?P<section>{SECTION}) of the design"
)


def definitions(page: str) -> list[str]:
    """Return the section numbers and ruling ids that a page defines, in its order."""
    found = re.finditer(rf"^(?:#+ ({SECTION})\.? |- \*\*({RULING})\*\* )", page, re.MULTILINE)
    return [match[1] or match[2] for match in found]


DEFINED: Final = {name: frozenset(definitions(page)) for name, page in PAGES.items()}


def unresolved(path: str, text: str) -> Iterator[str]:
    """Yield each citation in a file that no page defines.

    A file of a system may cite the page of that system and the simulator's. "The design" is the page of the system alone.
    """
    system = next((name for name in ("training", "supervisor") if name in path), "simulator")
    for number, line in enumerate(text.splitlines(), 1):
        if not any(word in line for word in ("§", "uling", "ection")):  # ten times faster than the expression
            continue
        for match in CITATION.finditer(line):
            of_the_system = not match["rulings"] and (match["system"] or not match["paragraph"])
            known = DEFINED[system] if of_the_system else DEFINED[system] | DEFINED["simulator"]
            if any(name not in known for name in re.findall(rf"{RULING}|{SECTION}", match[0])):
                yield f"{path}:{number}: {match[0]}"


def cited_files() -> Iterator[tuple[str, str]]:
    """Yield path and text of each file that may cite the specification."""
    for folder in ("simharness", "tests", "properties", "scenarios", "docs"):
        for path in sorted(ROOT.joinpath(folder).rglob("*")):
            # The tests of other people's software cite the documents of that software.
            if path.suffix in {".py", ".md", ".toml"} and not path.is_relative_to(ROOT / "properties/real"):
                yield path.relative_to(ROOT).as_posix(), path.read_text("utf-8", errors="replace")


def test_every_citation_resolves() -> None:
    """Each cited section is a heading and each cited ruling an entry."""
    assert [line for path, text in cited_files() for line in unresolved(path, text)] == []


@pytest.mark.parametrize("name", PAGES)
def test_each_number_is_defined_once(name: str) -> None:
    """A page defines no section and no ruling twice."""
    assert [item for item, count in Counter(definitions(PAGES[name])).items() if count > 1] == []


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("simharness/simulator/engine/x.py", f"(§{99}.1)"),
        ("simharness/simulator/engine/x.py", f"ruling {'N'}99"),
        ("simharness/simulator/engine/x.py", f"rulings N1, {'N'}99"),
        ("simharness/simulator/engine/x.py", f"ruling {'O'}5"),
        ("simharness/systems/training/x.py", f"(design, section {99})"),
        ("simharness/systems/training/x.py", f"(design, sections 7, {99} and 10)"),
        ("simharness/systems/supervisor/x.py", f"§{99} of the design"),
        ("simharness/systems/supervisor/x.py", f"Section {99} of the design"),
    ],
)
def test_a_wrong_citation_is_found(path: str, text: str) -> None:
    """Each form of citation is recognised, and a system's rulings are unknown outside it."""
    assert list(unresolved(path, text)) == [f"{path}:1: {text.strip('()')}"]
