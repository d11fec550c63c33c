"""Applies the rules to the tree by the checked-in table, and takes off what the exemptions file names."""

import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from tests.lint.rules import RULES
from tests.lint.sets import Sets, agreed
from tests.lint.source import Finding, Source

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parent.parent


class Exemption(NamedTuple):
    """One written exception: the finding's file, rule and symbol, and why it is right."""

    file: str
    rule: str
    symbol: str
    reason: str

    def covers(self, finding: Finding) -> bool:
        """Tell whether this is the exemption of `finding`."""
        return (self.file, self.rule, self.symbol) == (finding.file, finding.rule, finding.symbol)


class Table(NamedTuple):
    """Rule -> paths in which it does not hold, and rule -> paths in which alone it holds."""

    everywhere_but: Mapping[str, list[str]]
    only_in: Mapping[str, list[str]]

    def holds(self, rule: str, file: str) -> bool:
        """Tell whether a rule holds in a module such as `simharness/simulator/scenario/scenario.py`."""
        if rule in self.only_in:
            return _among(file, self.only_in[rule])
        return not _among(file, self.everywhere_but[rule])


def _among(file: str, patterns: list[str]) -> bool:
    """Tell whether a module matches a pattern; `*` stands for one name, a final `/` for everything below a folder."""
    below = file.removeprefix("simharness/")
    return any(
        re.match(re.escape(one).replace(r"\*", "[^/]*") + ("" if one.endswith("/") else "$"), below) for one in patterns
    )


def load_table() -> Table:
    """Read the checked-in table."""
    return Table(**tomllib.loads(HERE.joinpath("table.toml").read_text("utf-8")))


def load_exemptions() -> tuple[Exemption, ...]:
    """Read the checked-in exemptions."""
    raw = tomllib.loads(HERE.joinpath("exemptions.toml").read_text("utf-8"))
    return tuple(Exemption(**entry) for entry in raw.get("exempt", []))


def package_files() -> dict[str, str]:
    """Return every module of the package as path -> text, in path order."""
    paths = sorted(ROOT.joinpath("simharness").rglob("*.py"))
    return {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in paths}


def findings(files: Mapping[str, str], table: Table) -> list[Finding]:
    """Return everything that the rules find in the modules where they hold, in file and line order."""
    sources = [Source(file, text) for file, text in files.items()]
    declared = agreed(sources)
    found = []
    for source in sources:
        sets = Sets(source, declared)
        for rule in (*table.everywhere_but, *table.only_in):
            for hit in RULES[rule](source, sets) if table.holds(rule, source.file) else ():
                line = getattr(hit.node, "lineno", 1)
                symbol = hit.symbol or source.qualname(hit.node)
                found.append(Finding(source.file, line, rule, symbol, hit.message))
    return sorted(found)
