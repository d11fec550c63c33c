"""The table of rules in the documentation is that of the code."""

from simharness.systems.swim.model import lockstep
from simharness.systems.swim.model.rules import Rule
from tests.documents import ROOT


def rows() -> list[str]:
    """Return a row for each rule, group by group."""
    groups = [group for group in Rule.__subclasses__() if group.__module__.startswith(str(lockstep.__package__))]
    groups.sort(key=lambda group: group.__name__)
    return [f"| `{name}` | {rule.value} |" for group in groups for name, rule in group.__members__.items()]


def test_the_page_lists_each_rule() -> None:
    """If this fails, paste the printed rows into the page."""
    section = (
        ROOT.joinpath("docs/systems/swim.md").read_text("utf-8").partition("## The model")[2].partition("\n## ")[0]
    )
    assert [line for line in section.splitlines() if line.startswith("| `")] == rows(), "\n".join(rows())
