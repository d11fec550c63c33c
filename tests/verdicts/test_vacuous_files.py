"""A scenario file that has tested nothing is Inconclusive, under pytest and under `simharness run`."""

import re
from pathlib import Path

import pytest

import simharness as sim
from simharness.cli.main import main
from tests.stateful.running import run_pytest


class Early(sim.Node):
    """Sends its order before the partition, and never again."""

    def on_start(self):
        if self.id == "a":
            self.after(200 * sim.NS_PER_MS, self.send, "b", "order")

    def on_order(self, sender):
        self.record("Done")


class Fixed(Early):
    def on_tick(self):
        if self.id == "a":
            self.send("b", "order")


EARLY = sim.JsonKind(f"{__name__}:EARLY", Early, event_kinds=["Done"])
FIXED = sim.JsonKind(f"{__name__}:FIXED", Fixed, event_kinds=["Done"])
_FILE = """# reproduces: a lost order
# expected: {expected}
# extends: none
{header}
name = "order"
seed = 0
duration_ns = 6_000_000_000
peers = [{{ id = "a", kind = "{module}:{kind}" }}, {{ id = "b", kind = "{module}:{kind}" }}]
meshes = [{{}}]
assertions = [{{ kind = "event_count", event_kind = "Done", min = 1 }}, {assertion}]
default_tick = {{ period_ns = 100_000_000 }}
default_link = {{ latency_ns = 5_000_000, bandwidth_bps = 25_000_000 }}
mutations = [
    {{ at_ns = 585_000_000, kind = "partition", peers_a = ["b"], peers_b = ["a"] }},
    {{ at_ns = 3_000_000_000, kind = "heal" }},
    {fault}
]
"""
_DEFAULTS = {"module": __name__, "kind": "EARLY", "expected": "pass-now", "header": "", "assertion": "", "fault": ""}
_RESTART = '{ at_ns = 4_000_000_000, kind = "restart", peers = ["b"], down_ns = 1_000_000 }'
_CASES = {
    "lost_effect": ({}, "no fault of this file had an effect"),
    "known_bug": ({"expected": "fail-until-fix"}, "no fault of this file had an effect"),
    "fixed": ({"kind": "FIXED"}, ""),
    "intended": ({"header": "# effects: none"}, ""),
    "one_of_two": ({"header": "# effects: partition, restart", "fault": _RESTART}, "no partition of this file"),
    "both": ({"kind": "FIXED", "header": "# effects: partition, restart", "fault": _RESTART}, ""),
    "misspelt": (
        {"kind": "FIXED", "assertion": '{ kind = "event_count", event_kind = "Lots", max = 0 }'},
        "no host records Lots",
    ),
}
"""The changes of the file, and why it is vacuous, if it is."""


def write(directory: Path, case: str) -> str:
    path = directory / f"{case}.toml"
    path.write_text(_FILE.format(**_DEFAULTS | _CASES[case][0]))
    return str(path)


@pytest.mark.parametrize("case", _CASES)
def test_the_command(case, tmp_path, capsys):
    reason = _CASES[case][1]
    assert main(["run", write(tmp_path, case), "--out", str(tmp_path / "bundle")]) == (3 if reason else 0)
    assert reason in capsys.readouterr().out


@pytest.mark.slow
def test_pytest(tmp_path):
    output = run_pytest(tmp_path, "-rA", *(write(tmp_path, case) for case in _CASES)).stdout
    passed = re.findall(r"^PASSED (\w+)\.toml", output, re.MULTILINE)
    assert passed == [case for case, (_, reason) in _CASES.items() if not reason]
    assert output.count("; the run is Inconclusive: no ") >= len(_CASES) - len(passed)
