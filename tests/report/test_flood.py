"""A flood of messages is reported as a flood: who sends what to whom, how many, and since when."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.report.html.run_page import history_of
from simharness.report.story.failure_history import history_lines
from simharness.report.story.run_report import record_run
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.plugins.registry import KINDS
from tests.report.test_recovery import NEVER_FORGIVES, S, has_row, nodes


class Echo(sim.Node):
    """After two quiet seconds, `a` sends a request that is answered for ever."""

    answers = 1

    def on_start(self) -> None:
        if self.id == "a":
            self.send("c", "hello")
            self.after(2 * S, self.ask)

    def ask(self) -> None:
        self.send("b", "ping_req", target="c")

    def on_hello(self, sender: str) -> None:
        pass

    def on_ping_req(self, sender: str, target: str) -> None:
        for _ in range(self.answers):
            self.send(sender, "ping_req", target=target)


class DoubleEcho(Echo):
    answers = 2


ECHO = sim.JsonKind(f"{__name__}:ECHO", Echo)
DOUBLE_ECHO = sim.JsonKind(f"{__name__}:DOUBLE_ECHO", DoubleEcho)


def report(scenario: sim.Scenario, limits: Limits = DEFAULT_LIMITS) -> tuple[str, list[str]]:
    """Return the abort's message, and the rows of the report."""
    run, _ = record_run(replace(scenario, duration_ns=60 * S), KINDS, "", limits)
    rows = [" ".join(line.split()) for line in history_lines(history_of(run, KINDS))]
    return run.failures[0].claim, rows


@pytest.mark.parametrize(
    ("kind", "limits"),
    [(ECHO, Limits(300, 1_000)), pytest.param(DOUBLE_ECHO, Limits(100_000, 1_000), marks=pytest.mark.slow)],
    ids=["dispatches", "pending"],
)
def test_a_flood_of_nodes(kind: object, limits: Limits) -> None:
    _, rows = report(nodes(kind), limits)
    assert has_row(rows, r"2\.\d+ s network: a flood begins: [\d,]+ messages until")
    assert has_row(rows, r"2\.\d+ s a to b: [\d,]+ ping_req messages from now on, such as: target=c")
    assert has_row(rows, r"2\.\d+ s b to a: [\d,]+ ping_req messages")


def test_steady_traffic_after_a_silent_start_is_not_called_a_flood() -> None:
    _, rows = report(nodes(NEVER_FORGIVES), Limits(500, 1_000))
    assert has_row(rows, r".* a flood, or just a long run")


def test_a_small_limit_is_not_a_flood() -> None:
    _, rows = report(nodes(ECHO), Limits(20, 1_000))
    assert not has_row(rows, ".*flood")
