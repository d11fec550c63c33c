"""What tells one assertion from another is the same for shrinking and for vacuity, whatever its fields are called."""

from msgspec.structs import replace

import simharness as sim
from simharness.report.vacuity_text import describe_missed_goals
from simharness.search.coverage.vacuity import goals_of_run
from simharness.search.shrink.signature import identity_of, signature_of
from simharness.simulator.checks.checker import Checker
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads

SCENARIO = loads(
    """
name = "pair"
seed = 1
duration_ns = 1_000_000
default_tick = { period_ns = 1_000_000 }
default_link = { latency_ns = 1_000 }
peers = [{ id = "a", kind = "echo" }, { id = "b", kind = "echo" }]
meshes = [{}]
""",
    KINDS,
)


class Published(sim.extension.Assertion, frozen=True, tag=f"{__name__}:Published"):
    """`broker` publishes `topic` at most `limit` times."""

    topic: str
    broker: str
    limit: int

    def checker(self, scenario: Scenario) -> Checker:
        """Only the topic `news` is ever decided."""
        if self.topic == "news":
            return EventCount(event_kind="Published", max=self.limit).checker(scenario)
        return _Undecided()


class _Undecided(Checker):
    def on_end(self, end_ns: int, *, cut: bool) -> None:
        self.inconclusive("nothing was violated", "Add a fault")


def test_hosts_and_numbers_are_not_a_part_of_the_identity() -> None:
    """Shrinking may move a claim to another peer, but not to another topic."""
    news = Published(topic="news", broker="a", limit=1)
    assert identity_of(news, SCENARIO) == identity_of(replace(news, broker="b", limit=2), SCENARIO)
    assert identity_of(news, SCENARIO) != identity_of(replace(news, topic="sport"), SCENARIO)
    assert signature_of(news, SCENARIO).subject == "a"


def test_a_decided_claim_does_not_hide_an_undecided_one_of_its_class() -> None:
    """Each topic is a goal."""
    claims = tuple(Published(topic=topic, broker="a", limit=1) for topic in ("news", "sport"))
    run = sim.simulate(replace(SCENARIO, assertions=claims))
    (missed,) = describe_missed_goals(goals_of_run(run, {}, {}, KINDS))
    assert "Published(topic=sport) is Inconclusive" in missed
