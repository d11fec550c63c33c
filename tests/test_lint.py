"""The determinism checker: each rule finds what is planted and nothing else, and the package is clean (§7)."""

import pytest

from tests.lint.check import HERE, Table, findings, load_exemptions, load_table, package_files
from tests.lint.rules import RULES
from tests.lint.sets import declarations
from tests.lint.source import Finding, Source

MARK = "# <- flagged"
TABLE = load_table()


def planted(rule: str) -> str:
    """Return the fixture of a rule: marked lines break it, all others are near misses."""
    return HERE.joinpath("planted", f"{rule}.txt").read_text("utf-8")


def only(rule: str) -> Table:
    """Return a table in which one rule holds everywhere and no other rule holds."""
    return Table({rule: []}, {})


def lines_found(rule: str, text: str) -> list[int]:
    """Return the lines that `rule` flags in `text`, each once."""
    found = findings({"simharness/simulator/scenario/planted.py": text}, only(rule))
    return sorted({finding.line for finding in found})


@pytest.mark.parametrize("rule", RULES)
def test_a_rule_finds_exactly_what_is_planted(rule: str) -> None:
    """Every marked line of the fixture is flagged, and no near miss is."""
    text = planted(rule)
    marked = [number for number, line in enumerate(text.splitlines(), 1) if line.endswith(MARK)]
    assert marked
    assert lines_found(rule, text) == marked


@pytest.mark.parametrize("rule", RULES)
def test_a_fixture_holds_near_misses(rule: str) -> None:
    """A rule that flags every statement would not pass its fixture."""
    statements = [line for line in planted(rule).splitlines() if line.strip() and not line.endswith(MARK)]
    assert len(statements) > 3


@pytest.mark.parametrize(
    ("rule", "file", "holds"),
    [
        ("banned-import", "simulator/engine/queue.py", True),
        ("banned-import", "live/peer.py", False),
        ("ambient-input", "systems/swim/commands/export.py", False),
        ("ambient-input", "systems/swim/node.py", True),
        ("banned-import", "processes/program/host.py", False),
        ("banned-import", "processes/net/stack.py", True),
        ("generator-cleanup", "systems/supervisor/store/files.py", True),
        ("generator-cleanup", "systems/swim/node.py", False),
    ],
)
def test_the_table_says_where_a_rule_holds(rule: str, file: str, *, holds: bool) -> None:
    """Planted code is found where the rule holds, and nowhere else."""
    found = findings({f"simharness/{file}": planted(rule)}, TABLE)
    assert (rule in {finding.rule for finding in found}) is holds


def test_a_finding_names_file_line_rule_and_symbol() -> None:
    """Imports go by module, everything else by the definition around it: what an exemption has to name."""
    text = "import time\n\nclass Queue:\n    def key(self, peer):\n        return id(peer)\n"
    found = findings({"simharness/simulator/engine/queue.py": text}, TABLE)
    assert [finding[:4] for finding in found] == [
        ("simharness/simulator/engine/queue.py", 1, "banned-import", "time"),
        ("simharness/simulator/engine/queue.py", 5, "identity", "Queue.key"),
    ]


def test_a_set_field_of_another_module_is_known() -> None:
    """A field is a set wherever it is read, as long as every declaration of that name in the tree agrees."""
    declared = "class Config:\n    bugs: frozenset[str]\n"
    reader = "def show(config):\n    return list(config.bugs)\n"
    both = {"simharness/simulator/scenario/a.py": declared, "simharness/simulator/engine/b.py": reader}
    rule = only("set-order")
    assert [(finding.file, finding.line) for finding in findings(both, rule)] == [
        ("simharness/simulator/engine/b.py", 2)
    ]
    disagreeing = {**both, "simharness/simulator/scenario/c.py": "class Report:\n    bugs: tuple[str, ...]\n"}
    assert findings(disagreeing, rule) == []


def test_the_strings_of_a_literal_are_values_not_annotations() -> None:
    """Neither a word of the language nor the name of a set makes a field one."""
    source = Source("a.py", 'class Row:\n    outcome: Literal["pass", "fail"]\n    kind: Literal["set"]\n')
    assert dict(declarations(source)) == {"outcome": None, "kind": None}


def test_the_table_names_every_rule() -> None:
    """A rule without a row would silently hold nowhere."""
    assert sorted([*TABLE.everywhere_but, *TABLE.only_in]) == sorted(RULES)


@pytest.mark.slow
def test_the_package_keeps_the_rules() -> None:
    """No finding in the package but those the exemptions file names; and that file names nothing else."""
    found = findings(package_files(), TABLE)
    exemptions = load_exemptions()
    left = [str(finding) for finding in found if not any(one.covers(finding) for one in exemptions)]
    assert left == []
    stale = [one for one in exemptions if not any(one.covers(finding) for finding in found)]
    assert stale == []


def test_an_exemption_has_a_reason_and_stands_once() -> None:
    """An exemption is an argument, not a switch."""
    exemptions = load_exemptions()
    keys = [(one.file, one.rule, one.symbol) for one in exemptions]
    assert len(keys) == len(set(keys))
    assert [one for one in exemptions if len(one.reason.split()) < 10] == []


def test_an_exemption_covers_its_own_place_only() -> None:
    """File, rule and symbol must all match."""
    exemption = load_exemptions()[0]
    exact = Finding(exemption.file, 1, exemption.rule, exemption.symbol, "")
    assert exemption.covers(exact)
    for changed in (exact._replace(file="x"), exact._replace(rule="x"), exact._replace(symbol="x")):
        assert not exemption.covers(changed)
