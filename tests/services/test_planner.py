"""Baselines, their fault lists, and the order of a search."""

import socket
from collections import Counter
from collections.abc import Callable

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.consistency.planner import ServicePlanner
from simharness.consistency.trial_list import CheckFindings, FindingsWithCheck, ListedTrial, trials_of
from simharness.processes.faults.delays import Stall
from simharness.processes.shared.interactions import (
    INTERACTION,
    Interaction,
    RequestEffect,
    Site,
    interaction_of,
)
from simharness.report.failure_text import InconclusiveSearchError, PropertyFailedError
from simharness.search import session_options
from simharness.search.draws._hypothesis import draw_from
from simharness.search.failures import Failure
from simharness.search.options import DEV, FIX, Options
from simharness.services.fault_coverage import not_tried
from simharness.services.faults.fault_list import EntryStatus, FaultList
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.planned_example import FaultPoint, Findings, PlannedExample
from simharness.services.faults.planner import BaselinePlanner
from simharness.services.faults.simpler_sites import at_first_visits
from simharness.services.faults.variant_faults import variants_at
from simharness.services.scenarios import scenarios_of
from simharness.services.shared.service_table import ConsistencyTrial
from simharness.simulator.scenario.faults.peers import PeerResurrect, ProcessExit
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import After, Triggered
from tests.services.apps import planned


@sim.test(sim.system(store=sim.service("python -m tests.services.apps.terse", ready=80)))
def sends_two_commands(world):
    with world.faults(), socket.create_connection(("store", 80)) as connection:
        for command in (b"PING", b"INCR"):
            connection.sendall(command)
            connection.recv(100)


@pytest.mark.slow
def test_a_reply_is_named_by_its_request() -> None:
    """Otherwise a saved fault would move to another reply when the code gets one more request."""
    ((scenario, _),) = draw_from(scenarios_of(sends_two_commands.service_test, {}), ())
    visits = [interaction_of(event.event) for event in sim.simulate(scenario).trace.of_kind(INTERACTION)]
    assert [str(visit.site) for visit in visits] == [
        "test to store: connect to port 80",
        *("test to store: PING", "store to test: reply to PING"),
        *("test to store: INCR", "store to test: reply to INCR"),
    ]
    assert {(visit.client, visit.connection) for visit in visits} == {("test", visits[0].connection)}


# --- the list, without runs --------------------------------------------------------------------------------------------


def request(summary: str, effect: RequestEffect = RequestEffect.WRITE, **fields) -> Interaction:
    site = Site(service="api", type="request", other="db", summary=summary)
    return Interaction(site=site, peer="api", other_peer="db", effect=effect, **{"tcp_port": 1, **fields})


def findings_of(planned: PlannedExample, visits: list[Interaction]) -> Findings:
    """Return the findings of a passing run with these visits. Each has a cheap variant and a costly one."""
    findings, counts = Findings(has_returned=True, has_effect=not planned.is_baseline, blocks=[{}]), Counter()
    for visit in visits if planned.is_baseline else ():
        nth = counts[visit.site] = counts[visit.site] + 1
        findings.points.append(FaultPoint(visit, nth, nth, 0, (FaultVariant.HELD_LONG, FaultVariant.REPLY_LOST)))
    return findings


def plan(run: Callable[[PlannedExample], Findings], examples: int, **options) -> tuple[FaultList, list[PlannedExample]]:
    planner, planned_examples = BaselinePlanner(0, **options), []
    for _ in range(examples):
        planned_examples.append(next(planner.examples()))
        planner.tell(run(planned_examples[-1]))
    return planner.fault_list, planned_examples


def test_guesses_order_the_list_and_drop_nothing() -> None:
    visits = [request("start", RequestEffect.ROUTINE), request("SELECT", RequestEffect.READ), *[request("INSERT")] * 4]
    listed, (baseline, *planned_examples) = plan(lambda planned: findings_of(planned, visits), 20)
    faults = [
        fault for planned in planned_examples if planned.draw_seed == baseline.draw_seed for fault in planned.faults
    ]
    order = [f"{fault.visit.site.summary} {fault.nth}" for fault in faults if fault.variant is FaultVariant.REPLY_LOST]
    assert order == ["INSERT 1", "SELECT 1", "INSERT 4", "INSERT 2", "INSERT 3", "start 1"]
    assert (baseline.is_baseline, faults[0].variant) == (True, FaultVariant.REPLY_LOST)
    assert len(faults) == len(listed.entries) == listed.count(EntryStatus.TRIED) == 12


def test_the_list_is_that_of_the_largest_of_the_first_baselines() -> None:
    """Each baseline has sites of its own, as when a path contains a drawn name."""

    def run(planned: PlannedExample) -> Findings:
        size = {"0 1": 1, "0 4": 3, "0 5": 2}.get(planned.draw_seed, 9)
        return findings_of(planned, [request(f"{planned.draw_seed}/{number}") for number in range(size)])

    listed, planned_examples = plan(run, 40, has_arguments=True)
    assert [len(planned.faults) for planned in planned_examples[:6]] == [0, 1, 1, 0, 0, 1]
    assert [(entry.site.summary[:3], entry.status) for entry in listed.entries] == [("0 4", EntryStatus.TRIED)] * 6
    assert all(
        fault.visit.site.summary.startswith(planned.draw_seed)
        for planned in planned_examples
        for fault in planned.faults
    )
    assert listed.tried_elsewhere == sum(len(planned.faults) for planned in planned_examples) - 6 > 2


def test_a_later_baseline_replaces_an_empty_one() -> None:
    listed, planned_examples = plan(
        lambda planned: findings_of(planned, [request("COMMIT")] * (planned.draw_seed != "0 1")), 20
    )
    assert (planned_examples[1].has_random_faults, listed.count(EntryStatus.TRIED)) == (True, 2)


@pytest.mark.parametrize(
    ("findings", "status"),
    [(Findings(has_effect=True, is_rejected=True), EntryStatus.REJECTED), (Findings(), EntryStatus.NO_EFFECT)],
)
def test_a_fault_is_tried_only_with_an_effect_and_a_verdict(findings: Findings, status: EntryStatus) -> None:
    listed, _ = plan(lambda planned: findings if planned.faults else findings_of(planned, [request("COMMIT")]), 20)
    assert ([entry.status for entry in listed.entries], listed.tried_elsewhere) == ([status] * 2, 0)


def test_a_block_limits_the_variants() -> None:
    ((scenario, _),) = draw_from(scenarios_of(sends_two_commands.service_test, {}), ())

    def variants(visit: Interaction, kinds: tuple[str, ...], exposed: str) -> set[FaultVariant]:
        return set(variants_at(visit, {"faults": kinds, "peers": [exposed], "outage_ns": 0}, scenario))

    kinds = sim.fault.ProcessExit.kind, sim.fault.ConnectionReset.kind
    assert variants(request("COMMIT"), kinds, "db") == {
        FaultVariant.REQUEST_LOST,
        FaultVariant.TAKES_EFFECT_LATE,
        FaultVariant.OTHER_EXITS,
    }
    assert variants(request("COMMIT"), kinds, "api") == {
        FaultVariant.REQUEST_LOST,
        FaultVariant.TAKES_EFFECT_LATE,
        FaultVariant.DIES_BEFORE,
    }
    assert variants(request("COMMIT"), (sim.fault.ProcessExit.kind,), "api") == {FaultVariant.DIES_BEFORE}
    assert variants(request("datagram", tcp_port=None), kinds, "api") == {FaultVariant.DIES_AFTER}
    assert variants(request("COMMIT"), kinds, "worker") == set()


# --- searches ----------------------------------------------------------------------------------------------------------


FULL_SIZE_FIX = replace(FIX, percent=100)
"""The `max_examples` of each planned test is just enough for its list."""


def search_of(test, profile=FULL_SIZE_FIX, **options) -> tuple[FaultList, Failure | None]:
    with session_options.using(Options(seed=0, profile=profile, **options)) as session:
        try:
            test()
        except PropertyFailedError as error:
            return session.stats(test.__name__).fault_list, error.failure
        except InconclusiveSearchError:
            assert session.stats(test.__name__).is_vacuous
        return session.stats(test.__name__).fault_list, None


@pytest.mark.slow
def test_each_planned_fault_has_an_effect() -> None:
    listed, failure = search_of(planned.reads_again)
    assert (failure, listed.count(EntryStatus.TRIED), listed.count(EntryStatus.NO_EFFECT)) == (None, 6, 0)
    assert listed.arguments != {"reads": "1"}


@pytest.mark.slow
def test_one_visit_of_a_site_does_not_count_for_the_others() -> None:
    _, failure = search_of(planned.repeats_only_its_last_write)
    assert [(entry.after.site.summary, entry.after.nth) for entry in failure.scenario.triggered] == [("COUNT", 12)]


@sim.test(planned.SHOP)
def leaves_out_a_service(world):
    with world.faults(sim.fault.Restart, outage_seconds=10):
        world.retry(planned.ask, "store", "READ")


@pytest.mark.slow
def test_a_pass_names_what_it_has_left_out() -> None:
    assert list(not_tried(search_of(leaves_out_a_service, examples=2)[0])) == [
        "power loss (power_loss=True)",
        "outages over 2 s",
        "crashes between memory-mapped writes",
        "`api`, which did nothing during the faults",
    ]


@sim.test(planned.SHOP)
def works_in_the_wrong_block(world):
    world.pause("store", 20)
    planned.ask("store", "READ")
    for exposed in ("api", "store"):
        with world.faults(sim.fault.ConnectionReset, sim.fault.ClockOffset, services=exposed):
            for host in ("api", "store") if exposed == "store" else ():
                planned.ask(host, "READ")


@pytest.mark.slow
def test_a_pass_counts_only_what_the_search_can_hit() -> None:
    assert list(not_tried(search_of(works_in_the_wrong_block, examples=1)[0]))[1:] == [
        *("outages", "crashes between memory-mapped writes", "clock_offset faults, except at random"),
        "`api`, which did nothing during the faults",
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("more", "failures"), [(0, 1), (2, 2)])
def test_a_few_more_examples_follow_a_failure(more: int, failures: int) -> None:
    """V28."""
    with session_options.using(Options(examples_after_failure=more)) as session:
        with pytest.raises(PropertyFailedError, match="assert 2 == 1"):
            planned.has_two_bugs()
        result = session.stats("has_two_bugs")
    assert (result.counts.examples, len(result.failures)) == (2 + more, failures)


@pytest.mark.slow
def test_a_request_is_held_while_another_of_its_process_runs() -> None:
    """Without a fault the first purchase ends before the second begins. A pause of the process would hold both."""
    listed, failure = search_of(planned.sells_two_seats)
    assert "assert 1 == 2" in failure.headline + "".join(failure.evidence)
    assert 1 < listed.examples <= 5


@pytest.mark.slow
def test_recovery_gets_a_second_fault_and_the_file_repeats_both() -> None:
    listed, failure = search_of(planned.recovers_only_once)
    assert [entry.after.site.summary for entry in failure.scenario.triggered] == ["READ", "RESUME"]
    assert {entry.site.summary for entry in listed.entries} == {"READ"}
    assert (failure.discovery.blob, sim.simulate(failure.scenario).digest) == ("", failure.digest)


@pytest.mark.slow
def test_a_single_fault_needs_the_recovery_time_too() -> None:
    """The worker is silent for five seconds before it retries, so an idle system has not necessarily recovered."""
    _, failure = search_of(planned.counts_its_job_once, examples=3)
    assert "counted twice" in failure.headline
    assert len(failure.scenario.triggered) == 1


@pytest.mark.slow
def test_a_peer_gets_one_stop_signal() -> None:
    """The requests of a shutdown are recovery sites, so they would get a second one."""
    listed, failure = search_of(planned.stops_gracefully)
    assert failure is None
    assert {entry.site.summary for entry in listed.entries if entry.examples} == {"READ"}


@pytest.mark.slow
def test_a_stall_stays_at_its_line_while_the_arguments_shrink() -> None:
    _, failure = search_of(planned.counts_in_two_threads, DEV)
    (fault,) = failure.scenario.triggered
    assert failure.scenario.test.arguments == {"orders": "1"}
    assert "in count_up" in fault.mutation.line


def test_faults_move_to_the_first_visits_with_their_ends() -> None:
    ((scenario, _),) = draw_from(scenarios_of(sends_two_commands.service_test, {}), ())

    def at_visit(nth: int, stall_ns: int) -> Scenario:
        after = After(event=INTERACTION, site=request("COMMIT").site, nth=nth)
        crash = Triggered(after=after, mutation=ProcessExit(at_ns=0, peer="store"))
        end = Triggered(after=replace(after, delay_ns=5), mutation=PeerResurrect(at_ns=0, peer="store"))
        stall = Stall(at_ns=stall_ns, peer="test", duration_ns=100 - stall_ns, delay_ns=1, line="x", nth=nth)
        return replace(scenario, mutations=(stall,), triggered=(crash, end))

    assert at_first_visits(at_visit(3, stall_ns=30)) == at_visit(1, stall_ns=0)


def test_a_rejected_trial_finishes_the_list_but_is_not_tried() -> None:
    planner = ServicePlanner(0, has_arguments=True)
    trial = ListedTrial(ConsistencyTrial(requests=(1, 2)), "overlap")
    planner.tell(FindingsWithCheck(check=CheckFindings(trials=[trial])))
    planner.tell(Findings(is_rejected=True))
    trial_list = trials_of(planner.fault_list)
    assert trial_list is not None
    assert trial_list.is_done
    assert trial_list.coverage().tried == 0
