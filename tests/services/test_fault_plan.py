"""Sites, their outcomes, and the plan that tries them (rulings SV3 and SV7)."""

import socket
from collections import Counter
from collections.abc import Callable

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.draws._hypothesis import draw_from
from simharness.model.interactions import INTERACTION, Effect, Interaction, Site, interaction_of
from simharness.model.mutations import After, PeerResurrect, ProcessExit, Stall, Triggered
from simharness.model.scenario import Scenario
from simharness.search import session_options
from simharness.search.failures import Failure, PropertyFailedError
from simharness.search.site_list import Outcome, SiteList
from simharness.services.outcomes import rank_of, ways_at
from simharness.services.planner import Assignment, Findings, Planner, Sighting
from simharness.services.scenarios import scenarios_of
from simharness.services.world import DEFAULT_FAULTS
from simharness.shrink.passes import at_first_visits
from tests.services.apps import planned


@sim.test(sim.system(store=sim.service("python -m tests.services.apps.terse", ready=80)))
def sends_two_commands(world):
    with world.faults(), socket.create_connection(("store", 80)) as connection:
        for command in (b"PING", b"INCR"):
            connection.sendall(command)
            connection.recv(100)


def test_a_reply_is_named_by_its_request() -> None:
    """SV3. Otherwise a saved fault would move to another reply when the code gets one more request."""
    ((scenario, _),) = draw_from(scenarios_of(sends_two_commands.service_test, {}), ())
    visits = [interaction_of(event.event) for event in sim.simulate(scenario).trace.of_kind(INTERACTION)]
    assert [str(visit.site) for visit in visits] == [
        "test to store: connect to port 80",
        *("test to store: PING", "store to test: reply to PING"),
        *("test to store: INCR", "store to test: reply to INCR"),
    ]
    assert {(visit.client, visit.connection) for visit in visits} == {("test", visits[0].connection)}


# --- the list, without runs --------------------------------------------------------------------------------------------


def request(summary: str, effect: Effect = Effect.WRITE, **fields) -> Interaction:
    site = Site(service="api", type="request", other="db", summary=summary)
    return Interaction(site=site, peer="api", other_peer="db", effect=effect, **{"tcp_port": 1, **fields})


def findings_of(assignment: Assignment, visits: list[Interaction]) -> Findings:
    findings = Findings()
    for visit in visits:
        findings.visits[visit.site] += 1
        for pair_and_way in ways_at(visit, DEFAULT_FAULTS, ["api", "db"]):
            findings.seen[pair_and_way] = Sighting(rank_of(visit), is_after_fault=False, after=None)
    findings.tried = [aim.pair for aim in assignment.aims if aim.pair.site in findings.visits]
    return findings


def plan(visits_of: Callable[[int], list[Interaction]], examples: int) -> tuple[SiteList, list[Assignment]]:
    """Plan a search in which each example makes the visits for its number, and each pair at one of them strikes."""
    sites, assignments = SiteList(), []
    planner = Planner(sites, seed=0)
    for number in range(1, examples + 1):
        assignments.append(assignment := next(planner.trials()).assignment)
        planner.tell(findings_of(assignment, visits_of(number)))
    return sites, assignments


def test_each_pair_has_its_turn_and_writes_come_first() -> None:
    writes = [request(summary) for summary in ("INSERT", "UPDATE", "COMMIT")]
    sites, assignments = plan(lambda _: [request("start", Effect.ROUTINE), request("SELECT", Effect.READ), *writes], 20)
    assert assignments[0] == Assignment()
    assert {aim.pair.site for aim in assignments[1].aims} == {visit.site for visit in writes}
    assert [assignment.has_random_faults for assignment in assignments[1:9]] == [False, True, False, False] * 2
    assert sites.is_done
    assert all(entry.tried_in for entry in sites)


def test_one_example_of_a_round_aborts_no_request() -> None:
    _, assignments = plan(lambda _: [request(summary) for summary in ("INSERT", "UPDATE", "COMMIT", "NOTIFY")], 5)
    assert {aim.pair.outcome for aim in assignments[3].aims} == {Outcome.HELD_BRIEFLY}
    assert not assignments[3].has_random_faults


def test_a_pair_whose_examples_are_rejected_gives_way_and_is_not_tried() -> None:
    sites, visit = SiteList(), request("COMMIT")
    planner = Planner(sites, seed=0)
    seen = dict.fromkeys(ways_at(visit, DEFAULT_FAULTS, ["db"]), Sighting(rank_of(visit), False, None))
    for _ in range(99):
        assignment = next(planner.trials()).assignment
        findings = Findings(seen, Counter([visit.site]), tried=[aim.pair for aim in assignment.aims])
        findings.is_rejected = any(pair.outcome is Outcome.REQUEST_LOST for pair in findings.tried)
        planner.tell(findings)
    assert [entry.pair.outcome for entry in sites if not entry.tried_in] == [Outcome.REQUEST_LOST]
    assert sites.is_done


def test_a_site_that_is_never_seen_again_is_given_up() -> None:
    sites, assignments = plan(lambda number: [request("COMMIT"), *[request("rare")] * (number == 1)], 12)
    assert sites.is_done
    assert {(entry.pair.site.summary, entry.is_unreached) for entry in sites} == {("COMMIT", False), ("rare", True)}
    assert all("COMMIT" in [aim.pair.site.summary for aim in assignment.aims] for assignment in assignments[1:])


def test_new_sites_do_not_keep_the_list_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.search.site_list.MAX_SITES", 5)
    sites, _ = plan(lambda number: [request(f"PUT {number}")], 30)
    assert sites.is_done
    assert (len(sites.sites), len(sites.unlisted)) == (5, 25)


def test_a_block_limits_the_outcomes() -> None:
    def outcomes(visit: Interaction, kinds: tuple[str, ...], exposed: str) -> set[Outcome]:
        return {pair.outcome for pair, _ in ways_at(visit, kinds, [exposed])}

    kinds = sim.PROCESS_EXIT, sim.CONNECTION_RESET
    assert outcomes(request("COMMIT"), kinds, "db") == {Outcome.REQUEST_LOST, Outcome.OTHER_EXITS}
    assert outcomes(request("COMMIT"), kinds, "api") == {Outcome.REQUEST_LOST, Outcome.DIES_BEFORE}
    assert outcomes(request("COMMIT"), (sim.PROCESS_EXIT,), "api") == {Outcome.DIES_BEFORE}
    assert outcomes(request("datagram", tcp_port=None), kinds, "api") == set()
    assert outcomes(request("COMMIT"), kinds, "worker") == set()


# --- searches ----------------------------------------------------------------------------------------------------------


def search_of(test, profile=session_options.FIX) -> tuple[SiteList, Failure | None]:
    with session_options.using(session_options.Options(seed=0, profile=profile)) as session:
        try:
            test()
        except PropertyFailedError as error:
            return session.stats(test.__name__).sites, error.failure
        return session.stats(test.__name__).sites, None


@pytest.mark.slow
def test_each_example_but_the_first_has_a_fault_with_an_effect() -> None:
    sites, failure = search_of(planned.reads_again)
    assert (failure, sites.examples, sites.examples_with_effect) == (None, 13, 12)
    assert sites.is_done
    assert all(entry.tried_in for entry in sites)


@pytest.mark.slow
def test_a_request_is_held_while_another_of_its_process_runs() -> None:
    """Without a fault the first purchase ends before the second begins. A pause of the process would hold both."""
    sites, failure = search_of(planned.sells_two_seats)
    assert "assert 1 == 2" in failure.headline + "".join(failure.evidence)
    assert 1 < sites.examples <= 5


@pytest.mark.slow
def test_recovery_gets_a_second_fault_and_the_file_repeats_both() -> None:
    sites, failure = search_of(planned.recovers_only_once)
    assert [entry.after.site.summary for entry in failure.scenario.triggered] == ["READ", "RESUME"]
    assert {(entry.pair.site.summary, entry.after and entry.after.site.summary) for entry in sites} == {
        ("READ", None),
        ("RESUME", "READ"),
    }
    assert (failure.blob, sim.simulate(failure.scenario).digest) == ("", failure.digest)


@pytest.mark.slow
def test_a_peer_gets_one_stop_signal() -> None:
    """SV7. The requests of a shutdown are recovery sites, so they would get a second one."""
    sites, failure = search_of(planned.stops_gracefully)
    assert failure is None
    assert [(entry.pair.site.summary, bool(entry.tried_in)) for entry in sites] == [("READ", True)]


@pytest.mark.slow
def test_a_stall_stays_at_its_line_while_the_arguments_shrink() -> None:
    _, failure = search_of(planned.counts_in_two_threads, session_options.DEV)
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
