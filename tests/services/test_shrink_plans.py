"""What is special when the shrinker removes the steps of a service test's plan."""

from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.shrink.passes import with_mutations
from simharness.search.shrink.plan_steps import steps_of
from simharness.services.faults.planned_example import PlannedExample
from simharness.support.units import NS_PER_MS as MS
from simharness.support.units import NS_PER_S as S
from tests.search.shrink.test_plans import HEAL, after_first_echo, pauses
from tests.services.apps import planned


def service_origin() -> DrawnOrigin:
    test = planned.sells_two_seats.searchable()
    return test.origin(test.draw(PlannedExample(own_seed="", draw_seed="")), [{"outage_ns": 70 * S}])


def test_a_service_test_can_lose_a_spare_heal() -> None:
    origin = service_origin()
    assert steps_of(origin.start(with_mutations(origin.base, after_first_echo([HEAL]))))


def test_the_timeout_of_a_service_test_follows_its_long_faults() -> None:
    origin = service_origin()
    peer = origin.base.peers[0].id
    scenario = origin.start(with_mutations(origin.base, after_first_echo(pauses(0, peer, ms=70_000))))
    extra_by_pause = {
        candidate.triggered[0].mutation.duration_ns: candidate.duration_ns - origin.base.duration_ns
        for milder in origin.milder(scenario)
        for candidate, _ in origin.completed(milder)
    }
    assert (extra_by_pause[50 * MS], extra_by_pause[50 * S]) == (0, 100 * S)
