"""Adapt the saved scenario of a known failure to the current version of its property.

A property is a `SimulationMachine` subclass. Before it searches, `search/known_failures.py` replays
its failures from earlier sessions. The user may have edited the property since, and a replay must
not fail for a scenario that the property can no longer produce.

A saved scenario has three parts, which we update in turn:

1. The *base* is what the property's `scenarios` strategy drew: peers, links and any *scripted*
   faults. We draw it again, so that it has the current settings.
2. Rules then added faults and commands. We keep them, apart from faults that are now forbidden.
3. The assertions that failed are replaced with their current versions.

For example, suppose that a partition and a restart violated `EventCount(max=4)`. If the user then
removes `Restart` from `faults` and raises the bound to 6, the replay has only the partition, and
checks `max=6`.

We detect edits through the `Provenance` that `MachineOrigin.provenance` saved with the failure. It
holds Hypothesis' random choices for the base, the fault settings and durations of that time, and
fingerprints (hashes) of the base, its scripted faults and the assertions.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from simharness.search.declared_assertions import bind_assertions
from simharness.search.example.step import TEARDOWN, ErrorSignature
from simharness.search.faults.allowed import Faults
from simharness.search.known_failure_update import OutdatedError, choices_of, nearest, redrawn
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Provenance, fingerprint
from simharness.search.shrink.signature import identity_of
from simharness.simulator.checks.applies import Applies
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.checks.templates import Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered, mutation_of
from simharness.simulator.scenario_files.emit import emit
from simharness.stateful.machine_example import Property
from simharness.stateful.steps.rules_hold import RulesHold


def update_for_property(machine: Property, saved: Scenario, provenance: Provenance | None) -> Scenario:
    """Return `saved` with the property's current settings, fault kinds and assertions.

    Raises:
        OutdatedError: If its faults or its times do not fit the property any more.
    """
    if provenance is None:
        return saved
    base = _redraw_base(machine, provenance)
    _check_compatible(machine, base, saved, provenance)

    scenario = replace(
        base,
        name=saved.name,
        duration_ns=saved.duration_ns,
        mutations=saved.mutations,
        triggered=saved.triggered,
        snapshots=saved.snapshots,
        assertions=saved.assertions,
        shrink=saved.shrink,
    )
    forbidden = [fault for fault in faults_of(saved) if _is_forbidden(fault, machine.faults, base, provenance)]
    scenario = passes.without_each(scenario, forbidden)  # this also removes their repairs
    return _update_assertions(scenario, machine, base, provenance)


def _redraw_base(machine: Property, provenance: Provenance) -> Scenario:
    """Return the original base if the strategy still draws it, or else the nearest one."""
    choices = choices_of(provenance)
    # Editing a strategy can shift the meaning of the choices, so `redrawn` tries similar choices too.
    for base in redrawn(machine.scenarios, choices):
        if fingerprint(emit(base)) == provenance.base:
            return base
    return nearest(machine.scenarios, choices)


def _check_compatible(machine: Property, base: Scenario, saved: Scenario, provenance: Provenance) -> None:
    """Raise `OutdatedError` if the saved faults and times cannot be carried over to `base`."""
    has_same_peers = [peer.id for peer in base.peers] == [peer.id for peer in saved.peers]
    if not has_same_peers or fingerprint(faults_of(base)) != provenance.scripted:
        raise OutdatedError("the property now has different peers or scripted faults")

    # The quiet phase is the time without faults at the end of a run, in which the system recovers.
    had_quiet_phase = provenance.quiet_from_ns is not None
    if had_quiet_phase or any(map(_could_pass_in_longer_run, saved.assertions)):
        current_durations = (base.duration_ns, machine.max_duration_ms, machine.quiet_ms)
        if current_durations != provenance.durations:
            raise OutdatedError("the property now has a different duration")


def _could_pass_in_longer_run(failed: Assertion) -> bool:
    """Return whether an assertion may have failed only because the run ended too soon."""
    if isinstance(failed, RulesHold):
        # This stands for an exception in the user's code. `teardown` checks the final state.
        return ErrorSignature.parse(failed.error or "").function == TEARDOWN
    if isinstance(failed, EventCount):
        return bool(failed.min)  # further events can satisfy only a lower bound
    return not failed.is_safety


def _is_forbidden(entry: Mutation | Triggered, allowed: Faults, base: Scenario, provenance: Provenance) -> bool:
    """Return whether the property's current `faults` setting, `allowed`, excludes a saved fault."""
    fault = mutation_of(entry)
    is_from_built_in_rule = kind_of(fault) in provenance.fault_kinds
    if not is_from_built_in_rule:
        return False  # the setting does not limit scripted faults or the user's own rules
    if fault.is_end(base):
        return False  # a repair, such as `Heal`, is removed only together with its fault
    if kind_of(fault) not in allowed.kinds or fault.at_ns < allowed.from_ns:
        return True

    allows_all_peers = not allowed.peers
    if allows_all_peers or allowed.peers == provenance.fault_peers:
        return False
    return not _has_allowed_target(entry, allowed, base)


def _has_allowed_target(entry: Mutation | Triggered, allowed: Faults, base: Scenario) -> bool:
    """Return whether a fault keeps to `allowed.peers`, which lists peer ids and host kinds."""
    targets = mutation_of(entry).peers_hit()
    if not targets:
        return True
    allowed_ids = [peer.id for peer in base.peers if peer.id in allowed.peers or peer.kind in allowed.peers]
    if isinstance(entry, Triggered):
        # The fault follows an event, and its target depends on which peer records that event.
        possible_recorders = entry.after.peers or [peer.id for peer in base.peers]
        return all(peer in allowed_ids for peer in possible_recorders)
    if entry.peers_targeted():  # a restart can take down several peers
        return all(peer in allowed_ids for peer in targets)
    # A network fault needs only one allowed end.
    return any(peer in allowed_ids for peer in targets)


def _update_assertions(scenario: Scenario, machine: Property, base: Scenario, provenance: Provenance) -> Scenario:
    """Replace the saved assertions with their current versions, if any was edited or removed.

    We never add the property's other assertions. Shrinking may have cut the run short, so correct
    code could fail them.
    """
    # A property can declare templates, whose deadlines and peers depend on these facts.
    facts = Facts(
        scenario=base, end_ns=scenario.duration_ns, quiet_from_ns=provenance.quiet_from_ns, mutations=scenario.mutations
    )
    current_assertions = bind_assertions(machine.assertions, facts)
    if set(provenance.assertions).issubset(map(fingerprint, current_assertions)):
        return scenario

    updated: list[Assertion] = []
    for saved in scenario.assertions:
        updated += _current_versions(saved, current_assertions, base)
    # `before` supplies any assertions by which the property tolerates failing programs.
    scenario = passes.with_assertions(scenario, updated, before=current_assertions)
    return passes.cut_at(scenario, scenario.duration_ns)  # clips the new assertions' time windows


def _current_versions(saved: Assertion, current_assertions: Sequence[Assertion], base: Scenario) -> Iterator[Assertion]:
    """Yield the assertions that replace `saved`, or nothing if the user has removed it."""
    if isinstance(saved, RulesHold | Applies):
        yield saved  # the harness adds these itself, so the property need not declare them
    for current in current_assertions:
        if isinstance(saved, EventCount) and isinstance(current, EventCount) and saved.min is None:
            # Take over only the upper bound, because a shortened run could miss a lower bound.
            if current.event_kind == saved.event_kind and current.max is not None:
                yield replace(current, min=None)
        elif _makes_same_claim(saved, current, base):
            yield current


def _makes_same_claim(saved: Assertion, current: Assertion, base: Scenario) -> bool:
    """Compare two assertions, ignoring the parameters that depend on the scenario."""
    if kind_of(current) != kind_of(saved):
        return False
    if isinstance(saved, NamedCheck):
        return True  # its kind names the user's check function, whose parameters may have been edited
    return identity_of(current, base) == identity_of(saved, base)
