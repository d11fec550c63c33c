"""Code gives its reasons in words instead of citing rulings, and each cited section is in `docs/specification/`."""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

import pytest

from tests.documents import ROOT

SPECIFICATION: Final = ROOT.joinpath("docs", "specification")
PAGES: Final = {path.stem: path.read_text("utf-8") for path in sorted(SPECIFICATION.glob("*.md"))}

SECTION: Final = r"\d+[A-Z]?(?:\.\d+)*"
RULING: Final = r"[A-Z]{1,2}\d+"
AND: Final = r"(?:, and |, | and | to |-)"
CITATION: Final = re.compile(
    rf"§(?P<paragraph>{SECTION})(?P<system> of the design)?"
    rf"|\bdesign, sections? (?P<sections>{SECTION}(?:{AND}{SECTION})*)"
    rf"|\b[Ss]ection (?P<section>{SECTION}) of the design"
)
# Bare ids count only in parentheses. R, B, X and I are exempt there: they also name protocol rules and invariants.
RULING_CITATION: Final = re.compile(
    rf"\b[Rr]ulings?[\s#]+{RULING}\b"
    rf"|(?<= )\((?:§{SECTION}, )?(?:[CDEFGHJKLMNOPQSTVWZ]|EX|NW|PD|PG|SV)\d\d?(?:{AND}{RULING})*\)"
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
        if not any(word in line for word in ("§", "ection")):  # ten times faster than the expression
            continue
        for match in CITATION.finditer(line):
            of_the_system = match["system"] or not match["paragraph"]
            known = DEFINED[system] if of_the_system else DEFINED[system] | DEFINED["simulator"]
            if any(name not in known for name in re.findall(SECTION, match[0])):
                yield f"{path}:{number}: {match[0]}"


def cited_files() -> Iterator[tuple[str, str]]:
    """Yield path and text of each file that may cite the specification."""
    for folder in ("simharness", "tests", "properties", "examples", "scenarios", "docs"):
        for path in sorted(ROOT.joinpath(folder).rglob("*")):
            # The tests of other people's software cite the documents of that software.
            if path.suffix in {".py", ".md", ".toml"} and not path.is_relative_to(ROOT / "properties/real"):
                yield path.relative_to(ROOT).as_posix(), path.read_text("utf-8", errors="replace")


@pytest.mark.slow
def test_every_citation_resolves() -> None:
    """Each cited section is a heading."""
    assert [line for path, text in cited_files() for line in unresolved(path, text)] == []


@pytest.mark.slow
def test_only_the_specification_cites_rulings() -> None:
    """A reader should find the reason beside the code, without looking up an id."""
    citations = [
        f"{path}: {citation}"
        for path, text in cited_files()
        if not path.startswith("docs/specification/")
        for citation in RULING_CITATION.findall(text)
    ]
    assert citations == []


@pytest.mark.parametrize("template", ["ruling {}", "Rulings {} and N2", "ruling\n# {}", "so ({})", "so (§5.4, {})"])
@pytest.mark.parametrize("ruling", ["L12", "SV3"])
def test_a_cited_ruling_is_found(template: str, ruling: str) -> None:
    """Named, wrapped and bare citations are all recognised."""
    assert RULING_CITATION.search(template.format(ruling))


@pytest.mark.parametrize("name", PAGES)
def test_each_number_is_defined_once(name: str) -> None:
    """A page defines no section and no ruling twice."""
    assert [item for item, count in Counter(definitions(PAGES[name])).items() if count > 1] == []


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("simharness/simulator/engine/x.py", f"(§{99}.1)"),
        ("simharness/systems/training/x.py", f"(design, section {99})"),
        ("simharness/systems/training/x.py", f"(design, sections 7, {99} and 10)"),
        ("simharness/systems/supervisor/x.py", f"§{99} of the design"),
        ("simharness/systems/supervisor/x.py", f"Section {99} of the design"),
    ],
)
def test_a_wrong_citation_is_found(path: str, text: str) -> None:
    """Each form of citation is recognised."""
    assert list(unresolved(path, text)) == [f"{path}:1: {text.strip('()')}"]
