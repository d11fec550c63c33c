"""The engine records `MessageSent` and `Delivered` only on request, but every assertion that reads them sees them all."""

import pytest
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.simulator.checks.templates import FOREVER_NS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.loader import loads
from tests.stateful.running import explore

both_events = pytest.mark.parametrize("event_kind", ["MessageSent", "Delivered"])


class Chatter(sim.Node):
    def on_start(self):
        self.record("Started")
        self.after(100 * sim.NS_PER_MS, self.chat)

    def chat(self):
        self.record("Chatted")
        self.send("b" if self.id == "a" else "a", "hello")
        self.after(100 * sim.NS_PER_MS, self.chat)

    def on_hello(self, sender):
        pass


class Broadcaster(Chatter):
    def on_hello(self, sender):
        self.record("Delivered")


CHATTER = sim.JsonKind(f"{__name__}:CHATTER", Chatter)
BROADCASTER = sim.JsonKind(f"{__name__}:BROADCASTER", Broadcaster)
DECLARED = sim.JsonKind(f"{__name__}:DECLARED", Broadcaster, event_kinds=["Started", "Chatted", "Delivered"])


@sim.check
def at_most(run, event_kind, limit):
    """There are at most `limit` events of the kind."""
    return sim.CheckResult(1, [event for event in run.events if event.kind == event_kind][limit:])


class Silent(sim.extension.Assertion, frozen=True, tag=f"{__name__}:Silent"):
    """There is no `event_kind` event."""

    event_kind: str

    def checker(self, scenario):
        return sim.EventCount(event_kind=self.event_kind, max=0).checker(scenario)


def chat(*assertions, kind=CHATTER) -> sim.Scenario:
    """Return a scenario in which two peers send ten messages each."""
    text = f"""
        name = "chat"
        seed = 1
        duration_ns = 1_050_000_000
        peers = [{{ id = "a", kind = "{kind.kind_tag}" }}, {{ id = "b", kind = "{kind.kind_tag}" }}]
        meshes = [{{ shape = "full" }}]
    """
    return replace(loads(text, KINDS, name="chat"), assertions=assertions)


def outcomes(scenario: sim.Scenario) -> list[str]:
    return [verdict.outcome for verdict in sim.simulate(scenario).verdicts]


@both_events
def test_each_kind_of_assertion_sees_every_message(event_kind: str) -> None:
    for limit, expected in ((19, "Fail"), (20, "Pass")):
        for assertion in (
            sim.EventCount(event_kind=event_kind, max=limit),
            sim.checks.EventRate(event_kind=event_kind, window_ns=2 * sim.NS_PER_S, max_per_window=limit),
            sim.checks.with_parameters(at_most, event_kind=event_kind, limit=limit),
        ):
            assert outcomes(chat(assertion)) == [expected], assertion
    assert outcomes(chat(Silent(event_kind))) == ["Fail"]


def test_other_built_in_assertions_request_nothing() -> None:
    scenario = chat(sim.EventCount(event_kind="Started", min=2), sim.checks.with_parameters(sim.linearizable))
    assert sim.simulate(scenario).digest == sim.simulate(chat()).digest


def test_a_host_with_its_own_event_of_that_name_must_declare_it() -> None:
    exactly = sim.EventCount(event_kind="Delivered", min=20, max=20)
    assert outcomes(chat(exactly, kind=DECLARED)) == ["Pass"]
    with pytest.raises(sim.errors.EngineAbort, match="list it in the `event_kinds`"):
        sim.simulate(chat(exactly, kind=BROADCASTER))


def after_the_start(facts):
    if facts.end_ns < FOREVER_NS:
        yield sim.EventCount(event_kind="MessageSent", max=5)


@pytest.mark.parametrize(
    "declared",
    [
        [sim.EventCount(event_kind="MessageSent", max=5)],
        [sim.checks.with_parameters(at_most, event_kind="MessageSent", limit=5)],
        [sim.extension.AssertionTemplate(after_the_start)],
        # The saved scenario keeps only the count that fails, so it records no messages.
        [sim.EventCount(event_kind="Chatted", max=5), sim.EventCount(event_kind="MessageSent", min=1)],
    ],
    ids=["count", "check", "late template", "dropped assertion"],
)
def test_a_property_fails_with_a_scenario_that_fails_too(declared) -> None:
    class Quiet(sim.SimulationMachine):
        scenarios = st.just(chat())
        assertions = tuple(declared)

    _, error = explore(Quiet)
    assert error is not None
    assert outcomes(error.failure.scenario) == ["Fail"]
    assert "determin" not in str(error)
