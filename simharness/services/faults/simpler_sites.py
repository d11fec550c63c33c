"""Shrinker passes that move faults to earlier requests, so that a service test fails with fewer of them."""

from collections.abc import Iterator

from msgspec.structs import replace

from simharness.processes.faults.delays import Stall
from simharness.processes.shared.interactions import Site
from simharness.search.shrink.passes import with_mutations
from simharness.services.shared.service_table import table_of
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered, resolve_targets


def with_earliest_faults(scenario: Scenario) -> Scenario:
    """Move each fault to the first matching request.

    With simpler arguments the test may send fewer requests, so a fault on a later one would never fire.
    """
    # A stall that follows the first reply is too late for the first request.
    if any(isinstance(entry.mutation, Stall) for entry in scenario.triggered):
        scenario = next(after_requests(scenario), scenario)
    return at_first_visits(scenario)


def at_first_visits(scenario: Scenario) -> Scenario:
    """Move each fault to the first visit of its site, and each single stall to the first visit of its line.

    A fault at the third visit needs three requests, and so would keep the arguments of a service test from shrinking.
    """

    def moved(entry: Mutation | Triggered) -> Mutation | Triggered:
        if isinstance(entry, Stall) and entry.line is not None:
            # Starting at 0 is safe: the test function only stalls inside `world.faults` blocks.
            return replace(entry, at_ns=0, duration_ns=entry.at_ns + entry.duration_ns, nth=1)
        if not isinstance(entry, Triggered):
            return entry
        after = entry.after if entry.after.site is None else replace(entry.after, nth=1)
        fault = entry.mutation
        if isinstance(fault, Stall) and fault.line is not None:
            fault = replace(fault, duration_ns=after.delay_ns + fault.duration_ns, nth=1)
            after = replace(after, delay_ns=0)
        return Triggered(after=after, mutation=fault)

    return with_mutations(scenario, [*dict.fromkeys(map(moved, faults_of(scenario)))])


def after_requests(scenario: Scenario) -> Iterator[Scenario]:
    """Move a fault and its end from a reply to the request.

    A pause after a reply delays only the next request, so the test needs two. After the request, one is enough.
    """
    services = table_of(scenario).service_by_peer()
    kinds = {peer.id: peer.kind for peer in scenario.peers}
    for site, nth in dict.fromkeys((entry.after.site, entry.after.nth) for entry in scenario.triggered):
        if not isinstance(site, Site) or site.type != "reply":
            continue
        request = replace(site, service=site.other, type="request", other=site.service)
        # `RECORDER` was the server, and would now be the client. So the fault names a replica of the server.
        for server in [peer for peer in kinds if services.get(peer, peer) == site.service]:
            moved: list[Triggered] = []
            for entry in scenario.triggered:
                if (entry.after.site, entry.after.nth) == (site, nth):
                    after = replace(entry.after, site=request)
                    targets = resolve_targets(entry.mutation, 0, server, kinds)
                    moved += [Triggered(after=after, mutation=mutation) for mutation in targets]
                else:
                    moved.append(entry)
            yield replace(scenario, triggered=tuple(moved))
