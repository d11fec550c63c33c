"""Each membership property fails for a bug of its kind, and the correct SWIM passes the shrunk scenario."""

import sys
from types import ModuleType

import pytest

import simharness as sim
from simharness.stateful.seeded_examples import SeededExamples
from simharness.systems.swim import membership
from simharness.systems.swim.membership import Healthy, Member
from tests.documents import ROOT
from tests.stateful.running import explore

SOURCE = ROOT.joinpath("examples/membership/swim.py").read_text("utf-8")
BUGS = {
    "acks_ignored": (Healthy, "self.acked_id = probe_id", "pass"),
    "target_is_relay": (membership.OneLinkCut, " if peer != target]", "]"),
    "suspicion_never_expires": (membership.DeathIsDetected, 'self.update(peer, incarnation, "Dead")', "pass"),
    "dead_not_probed": (
        membership.PartitionHeals,
        "targets = self.others",
        'targets = [peer for peer in self.others if self.view[peer][1] != "Dead"] or self.others',
    ),
    "death_not_refuted": (
        membership.RestartRejoins,
        "        else:\n            self.set_state(peer, incarnation + 1",
        '        elif state != "Dead":\n            self.set_state(peer, incarnation + 1',
    ),
    "stale_suspicion_believed": (
        membership.NoFlap,
        "known_state = self.view[peer]\n",
        'known_state = self.view[peer]\n        if state != "Alive": incarnation = max(incarnation, known_incarnation)\n',
    ),
}
"""For each bug: the property that must find it, a piece of the tutorial's SWIM, and its faulty replacement."""

SWIM = sim.JsonKind(f"{__name__}:SWIM", lambda context: sys.modules["textbook_swim"].Swim(context))  # noqa: PLW0108  # the class changes
MEMBER = Member(SWIM, settle_ms=15_000)


@pytest.fixture
def use_source(monkeypatch):
    """A function that sets the code behind `SWIM`."""

    def use(source):
        module = ModuleType("textbook_swim")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(source, vars(module))  # noqa: S102  # our own example

    return use


def subclass(base, **attributes):
    return type(base)(base.__name__, (base,), {"__module__": __name__, "member": MEMBER, **attributes})


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("bug", BUGS)
def test_a_bug_is_found_and_its_shrunk_scenario_passes_without_it(bug, use_source):
    base, correct, faulty = BUGS[bug]
    assert SOURCE.count(correct) == 1
    use_source(SOURCE.replace(correct, faulty))
    _, error = explore(subclass(base), shrink_seconds=5)
    assert error is not None
    scenario = error.failure.scenario
    assert sim.simulate(scenario).verdicts[0].outcome == "Fail"
    use_source(SOURCE)
    assert sim.simulate(scenario).verdicts[0].outcome == "Pass"


@pytest.mark.parametrize("base", [base for base, _, _ in BUGS.values()])
@pytest.mark.parametrize(
    ("source", "outcome"),
    [(SOURCE, "Pass"), (SOURCE.replace("SwimTransition", "Other"), "Inconclusive")],
    ids=["reporting", "silent"],
)
def test_only_a_member_that_reports_its_view_passes(base, source, outcome, use_source):
    use_source(source)
    run = SeededExamples("example", subclass(base)).example(0).ran.run
    about_views = [verdict for verdict in run.verdicts if verdict.kind not in ("event_count", "no_member_exits")]
    assert {verdict.outcome for verdict in about_views} == {outcome}


@pytest.mark.slow
def test_a_cluster_that_forms_only_in_some_examples_fails(use_source):
    use_source(
        SOURCE.replace("def on_start(self):", "def on_start(self):\n        if len(self.peer_ids()) > 3: return")
    )
    _, error = explore(subclass(Healthy), shrink_seconds=1)
    assert error is not None
    assert sim.simulate(error.failure.scenario).verdicts[0].outcome == "Fail"
    use_source(SOURCE)
    assert sim.simulate(error.failure.scenario).verdicts[0].outcome == "Pass"


@pytest.mark.slow
@pytest.mark.parametrize(("alive_s", "dead_s"), [(36, 37), (29, 40)])
def test_a_temporary_revival_fails(alive_s, dead_s, use_source):
    revival = f"""
class Swim(Swim):
    def on_start(self):
        super().on_start()
        self.after({alive_s} * sim.NS_PER_S, self.report_dead_as, "Alive")
        self.after({dead_s} * sim.NS_PER_S, self.report_dead_as, "Dead")

    def report_dead_as(self, state):
        for peer in self.others:
            if self.view[peer][1] == "Dead":
                self.record("SwimTransition", peer=peer, to=state)
"""
    use_source(SOURCE + revival)
    _, error = explore(subclass(membership.DeathIsDetected), shrink_seconds=1)
    assert error is not None
    (verdict,) = sim.simulate(error.failure.scenario).verdicts
    assert (verdict.kind, verdict.outcome) == ("peer_stays_dead", "Fail")
    use_source(SOURCE)
    assert sim.simulate(error.failure.scenario).verdicts[0].outcome == "Pass"
