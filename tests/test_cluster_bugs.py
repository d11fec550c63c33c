"""The descriptions of the benchmark's bugs are valid."""

import re

import pytest

from tests.benchmarks.cluster_bugs.bugs import GROUPS, bug_folders, read_bug

_TUNED_OPTIONS = re.compile(
    r"\bsim\.fault\b|\bworld\.(faults|inject|kill|pause|partition|restart)\b|[ (]seconds=\d+.*\)$"
)


def test_each_half_has_ten_different_bugs_of_at_least_six_systems_together():
    bugs = [read_bug(folder) for group in ("tuning", "sealed") for folder in bug_folders(group)]
    counts = len(bug_folders("sealed")), len({bug.report for bug in bugs}), len({bug.system for bug in bugs}) >= 6
    assert counts == (10, 20, True)


@pytest.mark.parametrize(
    "folder", [folder for group in GROUPS for folder in bug_folders(group)], ids=lambda folder: folder.name
)
def test_a_bug_has_a_symptom_and_a_test_that_names_no_fault(folder):
    bug = read_bug(folder)
    matches_nothing = re.search(bug.pattern, "") is None
    lines = [] if bug.test else folder.joinpath("test_bug.py").read_text().splitlines()
    tuned_lines = sum(bool(_TUNED_OPTIONS.search(line)) and "eventually" not in line for line in lines)
    assert (matches_nothing, tuned_lines) == (True, 0)
