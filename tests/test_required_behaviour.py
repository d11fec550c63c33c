"""Every required behaviour of the simulator specification has a test, and no test names one that is not there."""

import ast
import re
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Final, NamedTuple

import pytest

from tests.lint.check import ROOT

SPECIFICATION: Final = ROOT.joinpath("docs", "specification", "simulator.md")
SECTIONS: Final = ("§4.10", "§5.7", "§5A.5", "§6.4", "§6A.6", "§8.4", "§9.6", "§10.5")

Paragraph = tuple[str, str]


class Claim(NamedTuple):
    """One `spec` marker on a test: the paragraph it names and where it stands."""

    paragraph: Paragraph
    where: str


def required() -> frozenset[Paragraph]:
    """Return section and name of each required behaviour."""
    text = SPECIFICATION.read_text("utf-8")
    sections = re.findall(r"^### (\S+) Required behaviour.*?\n(.*?)(?=^#|\Z)", text, re.MULTILINE | re.DOTALL)
    return frozenset(
        (f"§{number}", name)
        for number, body in sections
        for name in re.findall(r"^- \*\*(.+?)\*\*: ", body, re.MULTILINE)
    )


def claims(files: Mapping[str, str]) -> Iterator[Claim]:
    """Yield every `spec` marker of a collected test: a decorator of a test function or class, or in `pytestmark`."""
    for file, text in files.items():
        tree = ast.parse(text)
        for node in ast.walk(tree):
            match node:
                case ast.FunctionDef(name=name, decorator_list=markers) if name.startswith("test"):
                    pass
                case ast.ClassDef(name=name, decorator_list=markers) if name.startswith("Test"):
                    pass
                case ast.Assign(targets=[ast.Name(id="pytestmark")], value=ast.List(elts=markers)):
                    pass
                case ast.Assign(targets=[ast.Name(id="pytestmark")], value=marker):
                    markers = [marker]
                case _:
                    continue
            for call in markers:
                if isinstance(call, ast.Call) and ast.unparse(call.func) == "pytest.mark.spec":
                    yield Claim(_literal(call), f"{file}:{call.lineno}")


def _literal(call: ast.Call) -> Paragraph:
    match call.args:
        case [ast.Constant(value=str(section)), ast.Constant(value=str(name))] if not call.keywords:
            return section, name
    return "not two literal strings", ast.unparse(call)


def faults(found: list[Claim], paragraphs: frozenset[Paragraph]) -> list[str]:
    """Return what is wrong between the specification and the markers, one line each."""
    tested = {claim.paragraph for claim in found}
    untested = [f"{section} {name!r} names no test" for section, name in sorted(paragraphs - tested)]
    unknown = [f"{one.where}: the spec has no {one.paragraph}" for one in found if one.paragraph not in paragraphs]
    return untested + unknown


@cache
def all_claims() -> tuple[Claim, ...]:
    """Return the markers of every test module of tests/ and properties/."""
    paths = [path for folder in ("tests", "properties") for path in sorted(ROOT.joinpath(folder).rglob("test_*.py"))]
    texts = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in paths}
    return tuple(claims({path: text for path, text in texts.items() if "mark.spec" in text}))


@pytest.mark.slow
def test_every_paragraph_names_a_test() -> None:
    """§4.10, §5.7, §5A.5, §6.4, §6A.6, §8.4, §9.6 and §10.5, paragraph by paragraph."""
    assert faults(list(all_claims()), required()) == []


def test_every_behavioural_section_is_read() -> None:
    """A section cannot lose its paragraphs unnoticed."""
    assert {section for section, _ in required()} == set(SECTIONS)


MARKED = """
import pytest

@pytest.mark.spec("§1", "One")
def test_one(): ...

@pytest.mark.spec("§1", "Two")
class TestTwo: ...

class TestThree:
    pytestmark = [pytest.mark.slow, pytest.mark.spec("§1", "Three")]

@pytest.mark.spec("§1", "Four")
def helper(): ...
"""


def test_a_marker_counts_on_a_test_only() -> None:
    """Functions, classes and `pytestmark`; a marker on a helper that pytest never collects proves nothing."""
    assert [claim.paragraph[1] for claim in claims({"tests/test_x.py": MARKED})] == ["One", "Two", "Three"]


@pytest.mark.parametrize("missing", ["One", "Two", "Three"])
def test_a_missing_test_is_noticed(missing: str) -> None:
    """Take one marker away and the check names exactly that paragraph."""
    now = frozenset({("§1", "One"), ("§1", "Two"), ("§1", "Three")})
    assert faults(list(claims({"tests/test_x.py": MARKED})), now) == []
    without = MARKED.replace(f'pytest.mark.spec("§1", "{missing}")', "pytest.mark.slow")
    assert faults(list(claims({"tests/test_x.py": without})), now) == [f"§1 {missing!r} names no test"]


@pytest.mark.parametrize(
    ("marker", "fault"),
    [
        ('"§1", "One."', "tests/test_x.py:1: the spec has no ('§1', 'One.')"),
        ('"§3", "One"', "tests/test_x.py:1: the spec has no ('§3', 'One')"),
        ("*ROW", "tests/test_x.py:1: the spec has no ('not two literal strings', 'pytest.mark.spec(*ROW)')"),
    ],
)
def test_a_wrong_marker_is_noticed(marker: str, fault: str) -> None:
    """A marker names a paragraph letter by letter."""
    found = list(claims({"tests/test_x.py": f"@pytest.mark.spec({marker})\ndef test_x(): ..."}))
    now = frozenset({("§1", "One")})
    assert fault in faults(found, now)


def test_real_rows_are_missed_one_by_one() -> None:
    """On the real tree, the check names each paragraph that loses its tests."""
    for section, name in sorted(required()):
        rest = [claim for claim in all_claims() if claim.paragraph != (section, name)]
        assert f"{section} {name!r} names no test" in faults(rest, required())
