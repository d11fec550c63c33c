"""Adapt the saved scenario of a known failure to the current version of its property.

A failure from an earlier session is replayed before the next search. If the user has edited the
property since, the old scenario could fail for a reason that no longer applies. So we draw its
*base* (the scenario from the property's strategy) again, and add the saved faults and steps that
are still allowed. The saved `Provenance` tells what the property looked like at the time.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from simharness.search.declared_assertions import bind_assertions
from simharness.search.example.step import TEARDOWN, ErrorSignature
from simharness.search.known_failure_update import OutdatedError, choices_of, nearest, redrawn
from simharness.search.shrink import passes
from simharness.search.shrink.origin import Provenance, fingerprint
from simharness.search.shrink.signature import identity_of
from simharness.simulator.checks.applies import Applies
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.checks.templates import Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Mutation, Restart, Triggered, kind_of, mutation_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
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

    saved_fields = ("name", "duration_ns", "mutations", "triggered", "snapshots", "assertions", "shrink")
    scenario = replace(base, **{field: getattr(saved, field) for field in saved_fields})
    ruled_out = [fault for fault in faults_of(saved) if _is_ruled_out(fault, machine, base, provenance)]
    scenario = passes.without_each(scenario, ruled_out)

    facts = Facts(
        scenario=base, end_ns=saved.duration_ns, quiet_from_ns=provenance.quiet_from_ns, mutations=scenario.mutations
    )
    current_assertions = bind_assertions(machine.assertions, facts)
    assertions_changed = not set(provenance.assertions).issubset(map(fingerprint, current_assertions))
    if assertions_changed:
        successors = [new for old in saved.assertions for new in _successors(old, current_assertions, base)]
        scenario = passes.cut_at(passes.with_assertions(scenario, successors, current_assertions), saved.duration_ns)
    return scenario


def _redraw_base(machine: Property, provenance: Provenance) -> Scenario:
    """Return the original base if the strategy still draws it, or else the nearest one."""
    choices = choices_of(provenance)
    for base in redrawn(machine.scenarios, choices):
        if fingerprint(emit(base)) == provenance.base:
            return base
    return nearest(machine.scenarios, choices)


def _check_compatible(machine: Property, base: Scenario, saved: Scenario, provenance: Provenance) -> None:
    """Raise `OutdatedError` if the saved faults and times cannot be carried over to `base`."""
    has_same_peers = [peer.id for peer in base.peers] == [peer.id for peer in saved.peers]
    if not has_same_peers or fingerprint(faults_of(base)) != provenance.scripted:
        raise OutdatedError("the property now has different peers or scripted faults")

    duration_matters = provenance.quiet_from_ns is not None or any(map(_is_decided_at_end, saved.assertions))
    if duration_matters and provenance.durations != (base.duration_ns, machine.max_duration_ms, machine.quiet_ms):
        raise OutdatedError("the property now has a different duration")


def _is_decided_at_end(assertion: Assertion) -> bool:
    """Tell whether a longer run could satisfy an assertion that has failed."""
    if isinstance(assertion, RulesHold):
        return ErrorSignature.parse(assertion.error or "").function == TEARDOWN
    return bool(assertion.min) if isinstance(assertion, EventCount) else not assertion.is_safety


def _is_ruled_out(entry: Mutation | Triggered, machine: Property, base: Scenario, provenance: Provenance) -> bool:
    """Tell whether the built-in rules have injected a fault whose kind or target the property no longer allows."""
    fault = mutation_of(entry)
    allowed = machine.faults
    if kind_of(fault) not in provenance.fault_kinds or fault.is_end(base):
        return False
    if kind_of(fault) not in allowed.kinds:
        return True
    if allowed.peers in ((), provenance.fault_peers) or not fault.peers_hit():
        return False
    exposed = [peer.id for peer in base.peers if peer.id in allowed.peers or peer.kind in allowed.peers]
    if isinstance(entry, Triggered):
        # The target depends on which peer records the event, so all of them must be allowed.
        recorders = entry.after.peers or [peer.id for peer in base.peers]
        return not set(recorders).issubset(exposed)
    if isinstance(fault, Restart):
        return not all(peer in exposed for peer in fault.peers_hit())
    # A network fault needs only one allowed end.
    return not any(peer in exposed for peer in fault.peers_hit())


def _successors(old: Assertion, current_assertions: Sequence[Assertion], base: Scenario) -> Iterator[Assertion]:
    """Yield the current versions of a saved assertion.

    Shrinking may have cut the run short, so correct code could fail the property's other
    assertions, or a lower bound that the saved assertion lacks.
    """
    if isinstance(old, RulesHold | Applies):
        yield old
    for new in current_assertions:
        if isinstance(old, EventCount) and isinstance(new, EventCount) and old.min is None:
            if new.event_kind == old.event_kind and new.max is not None:
                yield replace(new, min=None)
        elif kind_of(new) == kind_of(old) and (
            isinstance(old, NamedCheck) or identity_of(new, base) == identity_of(old, base)
        ):
            yield new
