"""Turns the scenario of a known failure into an example of the current service test (ruling V22)."""

from collections.abc import Mapping

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.known_failure_update import OutdatedError, choices_of, nearest, redrawn
from simharness.search.service_rules.long_faults import timeout_ns
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Provenance
from simharness.simulator.process_formats.service_test import ServiceTestDecl
from simharness.simulator.scenario.mutations import RECORDER, ProcessSignal, Triggered
from simharness.simulator.scenario.scenario import Scenario, faults_of


def update_for_test(
    scenarios: st.SearchStrategy[Scenario],
    drawn: Mapping[str, st.SearchStrategy[str]],
    saved: Scenario,
    then: Provenance | None,
) -> Scenario:
    """Return the scenario of a known failure with the current services, timeout and parameters.

    Only a run shows which faults are still allowed.
    An argument keeps its value if its strategy in `drawn` still draws it, or if no choices were saved to check that.

    Raises:
        OutdatedError: If the test has no such example.
    """
    choices = choices_of(then)
    base = nearest(scenarios, choices)
    if saved.test is None or base.test is None:
        raise OutdatedError("it is not a service test's file")
    kept = {
        name: source
        for name, source in saved.test.arguments.items()
        if name in drawn and (not choices or source in redrawn(drawn[name], choices))
    }
    test = replace(
        base.test,
        seed=saved.test.seed,
        latency_ns=saved.test.latency_ns,
        arguments=base.test.arguments | kept,
        consistency=saved.test.consistency,
    )
    # The faults of a replica that is gone move to the first replica of its service, if that service still exists.
    services = test.service_by_peer()
    first = {service: peer for peer, service in reversed(services.items())}
    ids = {peer: first.get(service) for peer, service in saved.test.service_by_peer().items() if peer not in services}
    scenario = passes.without_each(
        saved, [fault for fault in faults_of(saved) if not passes.rename_peers([fault], ids)]
    )
    scenario = passes.with_mutations(scenario, passes.rename_peers(faults_of(scenario), ids))
    scenario = replace(
        scenario, triggered=tuple([_update_grace(entry, saved.test, test) for entry in scenario.triggered])
    )
    return passes.cut_at(
        replace(scenario, peers=base.peers, test=test), timeout_ns(replace(base, test=test), scenario.triggered)
    )


def _update_grace(entry: Triggered, saved: ServiceTestDecl, current: ServiceTestDecl) -> Triggered:
    """Give a stop signal the grace period of its service, if that has changed."""
    fault, site = entry.mutation, entry.after.site
    if not isinstance(fault, ProcessSignal):
        return entry
    name = site.service if site and fault.peer == RECORDER else current.service_by_peer().get(fault.peer, "")
    old, new = saved.services.get(name), current.services.get(name)
    if old is None or new is None or old.stop_grace_ns == new.stop_grace_ns:
        return entry
    return replace(entry, mutation=replace(fault, grace_ns=new.stop_grace_ns))
