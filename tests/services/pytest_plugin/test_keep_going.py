"""Under `--sim-keep-going`, the sites of its faults tell a service test's failures apart."""

from msgspec.structs import replace

import simharness as sim
from simharness.processes.shared.interactions import INTERACTION, Site
from simharness.search.distinct_failures import DistinctFailures
from simharness.search.failures import Discovery, Failure
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.services.shared.service_table import ServiceTestDecl
from simharness.simulator.scenario.triggers import After, Triggered


def test_a_failure_with_further_faults_is_a_repeat() -> None:
    base = sim.Scenario(
        name="x", seed=0, duration_ns=1, peers=(), default_link=sim.scenario.LinkPolicy(), test=ServiceTestDecl()
    )

    def failure(number: int, label: str, *summaries: str) -> Failure:
        sites = [Site(service="api", type="request", other="db", summary=summary) for summary in summaries]
        heal = sim.fault.Heal(at_ns=0)
        faults = tuple(Triggered(after=After(event=INTERACTION, site=site), mutation=heal) for site in sites)
        scenario = replace(base, triggered=faults)
        return Failure(
            property_name="x", kind="k", headline="", label=label, scenario=scenario, discovery=Discovery(number=number)
        )

    distinct = DistinctFailures(Session(Options(keep_going=True)), "x")
    distinct.store(first := failure(1, "lost", "COMMIT"))
    assert distinct.repeated_by(first) is None
    assert distinct.repeated_by(failure(2, "lost", "BEGIN", "COMMIT")) is first
    assert distinct.repeated_by(failure(2, "lost", "BEGIN")) is None
    assert distinct.repeated_by(failure(2, "twice", "COMMIT")) is None
