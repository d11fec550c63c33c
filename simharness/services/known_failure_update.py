"""Adapt the saved scenario of a known failure to the current version of its service test.

A known failure is a failing example from an earlier session, which is replayed before the next
search. The user may have edited the test since, and the replay must not fail for an example that
the test can no longer produce. So we take the services, timeout and parameters from the current
test, and keep the saved seeds and faults.

Only a run shows which faults the test's `world.faults` blocks still allow. The caller,
`search/known_failures.py`, removes the others.

For example, suppose that a test failed with `count=5` when `api-3` crashed. If `api` now has two
replicas, the replay crashes `api-1` instead. It keeps `count=5` if the strategy can still draw 5.

A scenario's `test` table holds the services and arguments. Its `triggered` entries are the faults
that follow an event, usually a message. *Choices* are the random decisions from which Hypothesis
built the example; `nearest` and `redrawn` feed them, and similar ones, to a current strategy.
"""

from collections.abc import Mapping

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.processes.shared.interactions import site_of
from simharness.search import session_options
from simharness.search.draws._hypothesis import decode_choices
from simharness.search.judge_run import run_example
from simharness.search.known_failure_update import OutdatedError, choices_of, nearest, redrawn
from simharness.search.loop import EXAMPLE_DISPATCHES, EXAMPLE_PENDING
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Choices, Provenance
from simharness.services.drawn_settings import DrawnSettings
from simharness.services.faults.fault_blocks import forbidden_faults
from simharness.services.faults.long_faults import timeout_ns
from simharness.services.faults.variant_faults import peers_with_power_loss
from simharness.services.shared.service_table import ServiceTestDecl, table_of
from simharness.simulator.engine.execution import Limits
from simharness.simulator.scenario.faults.peers import ProcessSignal, Restart
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import RECORDER, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads


def update_for_test(
    scenarios: st.SearchStrategy[Scenario],
    drawn: Mapping[str, st.SearchStrategy[str]],
    saved: Scenario,
    provenance: Provenance | None,
    *,
    settings: DrawnSettings | None = None,
) -> Scenario:
    """Return the saved scenario with the current services, timeout and parameters.

    Args:
        scenarios: The current test's scenarios, without faults.
        drawn: For each drawn argument, a strategy for its value as Python source.
        saved: The scenario that failed.
        provenance: Holds the Hypothesis choices that produced `saved`, if they were stored.
        settings: Draws the settings of the current services.

    Raises:
        OutdatedError: If the test has no such example.
    """
    choices = choices_of(provenance)
    current = nearest(scenarios, choices)
    if saved.test is None or current.test is None:
        raise OutdatedError("it is not a service test's file")

    if settings is not None:
        saved_settings = provenance.settings if provenance else ()
        current = settings.apply(current, {key: decode_choices(word) or () for key, word in saved_settings})

    arguments = table_of(current).arguments | _still_drawable(table_of(saved).arguments, drawn, choices)
    test = replace(
        table_of(current),
        seed=table_of(saved).seed,
        latency_ns=table_of(saved).latency_ns,
        arguments=arguments,
        workload=table_of(saved).workload,
        consistency=table_of(saved).consistency,
    )

    scenario = _retarget_faults(saved, table_of(saved), test)
    scenario = replace(scenario, triggered=tuple([_update_power_cut(entry, current) for entry in scenario.triggered]))
    triggered = tuple([_update_grace(entry, table_of(saved), test) for entry in scenario.triggered])
    duration_ns = timeout_ns(replace(current, test=test), triggered)  # long faults extend the timeout
    updated = passes.cut_at(replace(scenario, peers=current.peers, test=test, triggered=triggered), duration_ns)
    if triggered != scenario.triggered:  # a grace period has changed
        return _without_forbidden_kills(updated)
    return updated


def _still_drawable(
    saved_arguments: Mapping[str, str], drawn: Mapping[str, st.SearchStrategy[str]], choices: Choices
) -> dict[str, str]:
    """Return the saved arguments that their strategies can still draw. Without choices, we assume they can."""
    kept = {}
    for name, source in saved_arguments.items():
        if name not in drawn:
            continue  # the parameter is gone, or pytest supplies its value
        if not choices or source in redrawn(drawn[name], choices):
            kept[name] = source
    return kept


def _without_forbidden_kills(scenario: Scenario) -> Scenario:
    """Run a scenario, and remove the grace period from each stop signal that its block forbids.

    A grace period ends in SIGKILL, which a search sends only if the block allows crashes (see
    `with_grace`). If we left it in, the caller would drop the whole signal and lose the failure.
    """
    kinds = session_options.current().kinds
    validated = loads(emit(scenario), kinds)
    run = run_example(validated, kinds, Limits(EXAMPLE_DISPATCHES, EXAMPLE_PENDING)).run
    forbidden = list(forbidden_faults(scenario, run.records, run.termination.at_ns))
    triggered = []
    for entry in scenario.triggered:
        fault = entry.mutation
        if isinstance(fault, ProcessSignal) and entry in forbidden:
            fault = replace(fault, grace_ns=None)
        triggered.append(replace(entry, mutation=fault))
    return replace(scenario, triggered=tuple(triggered))


def _retarget_faults(scenario: Scenario, saved: ServiceTestDecl, current: ServiceTestDecl) -> Scenario:
    """Move a removed replica's faults to its service's first replica, or drop them if the service is gone too."""
    current_services = current.service_by_peer()
    first_replicas: dict[str, str] = {}
    for peer, service in current_services.items():
        first_replicas.setdefault(service, peer)
    replacements = {
        peer: first_replicas.get(service)
        for peer, service in saved.service_by_peer().items()
        if peer not in current_services
    }
    # `rename_peers` drops a fault whose target maps to None. We remove those faults first, with
    # `without_each`, so that their repairs go too.
    orphaned = [fault for fault in faults_of(scenario) if not passes.rename_peers([fault], replacements)]
    scenario = passes.without_each(scenario, orphaned)
    return passes.with_mutations(scenario, passes.rename_peers(faults_of(scenario), replacements))


def _update_power_cut(entry: Triggered, current: Scenario) -> Triggered:
    """Turn a listed power cut into a plain restart if its service no longer has `power_loss`."""
    fault = entry.mutation
    if not isinstance(fault, Restart):
        return entry
    service_of = table_of(current).service_by_peer()
    site = site_of(entry.after)
    targets = [site.service if site and peer == RECORDER else service_of.get(peer) for peer in fault.peers]
    services_with_power_loss = [service_of.get(peer) for peer in peers_with_power_loss(current)]
    if all(service in services_with_power_loss for service in targets):
        return entry
    return replace(entry, mutation=replace(fault, keeps=None))


def _update_grace(entry: Triggered, saved: ServiceTestDecl, current: ServiceTestDecl) -> Triggered:
    """Give a stop signal the grace period of its service, if that has changed."""
    fault = entry.mutation
    site = site_of(entry.after)
    if not isinstance(fault, ProcessSignal):
        return entry
    # `RECORDER` stands for the sender of the triggering message, which belongs to `site.service`.
    name = site.service if site and fault.peer == RECORDER else current.service_by_peer().get(fault.peer, "")
    old_service = saved.services.get(name)
    new_service = current.services.get(name)
    if old_service is None or new_service is None or old_service.stop_grace_ns == new_service.stop_grace_ns:
        return entry
    return replace(entry, mutation=replace(fault, grace_ns=new_service.stop_grace_ns))
