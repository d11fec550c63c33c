"""The rules between the fields of a `stall` in a scenario file."""

import pytest

from tests.simulator.scenario_files.test_rules import BASE, broken, mutation


@pytest.mark.parametrize(
    ("text", "field", "rule"),
    [
        (
            BASE + mutation("stall", 'peer = "c"\nduration_ns = 1\ndelay_ns = 1'),
            "mutations[0].prob_ppm",
            "give either `prob_ppm` for random stalls, or `line` for a single one",
        ),
        (
            BASE + mutation("stall", 'peer = "c"\nduration_ns = 1\ndelay_ns = 1\nline = ""'),
            "mutations[0].line",
            "is empty; copy the `line` from a ProgramStalled event",
        ),
        (
            BASE + mutation("stall", 'peer = "c"\nduration_ns = 1\ndelay_ns = 1\nprob_ppm = 1\nnth = 2'),
            "mutations[0].nth",
            "counts the points on a line; give `line` in place of `prob_ppm`, or remove it",
        ),
    ],
)
def test_one_mistake_one_error(text: str, field: str, rule: str) -> None:
    assert broken(text) == [(field, rule)]
