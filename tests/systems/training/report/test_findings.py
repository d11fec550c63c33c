"""Findings: each is reproduced with what was wrong and without it, and its file says what it must."""

import msgspec
import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.systems.training.commands.training import FINDINGS, all_findings
from simharness.systems.training.config import TrainingBug
from simharness.systems.training.report.page import RELATED_ISSUES
from simharness.systems.training.report.report_schema import Finding
from tests.systems.training.report.demonstrations import DEMONSTRATIONS

FILES = sorted(FINDINGS.glob("*.toml"))


@pytest.mark.parametrize("name", DEMONSTRATIONS)
@pytest.mark.slow
def test_a_reproduction(name: str) -> None:
    """The effect shows with what was wrong, and is gone without it."""
    kinds = Kinds()
    assert DEMONSTRATIONS[name](kinds, True).effect
    assert not DEMONSTRATIONS[name](kinds, False).effect


def test_every_finding_has_a_reproduction() -> None:
    """Files and demonstrations have the same names; each file names its own test."""
    assert [path.stem for path in FILES] == sorted(DEMONSTRATIONS)
    for path in FILES:
        finding = msgspec.toml.decode(path.read_bytes(), type=Finding)
        assert finding.test == f"tests/systems/training/report/test_findings.py::test_a_reproduction[{path.stem}]"


def test_those_that_would_have_misled_come_first() -> None:
    """They are marked, say what would have been concluded, and some are about our own checks and analysis."""
    found = all_findings()
    marks = [finding.confidently_wrong for finding in found]
    assert marks == sorted(marks, reverse=True)
    assert sum(marks) >= 2
    assert all(bool(finding.wrong_conclusion) == finding.confidently_wrong for finding in found)
    assert {"suite", "analysis", "checker", "protocol"} <= {finding.about for finding in found}


def test_known_bugs_name_our_bugs() -> None:
    """What was met elsewhere is answered by bugs that exist."""
    for _, _, bugs in RELATED_ISSUES:
        assert all(bug in TrainingBug.__members__ for bug in bugs.split())
