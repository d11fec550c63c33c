"""Turns the scenario of a known failure into an example of the current property (ruling V22)."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from simharness.search.declared_assertions import bound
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


def update_for_property(machine: Property, saved: Scenario, then: Provenance | None) -> Scenario:
    """Return the scenario of a known failure with the current settings, fault kinds and assertions of a property. Its steps stay.

    Raises:
        OutdatedError: If its faults or its times do not fit the property any more.
    """
    if then is None:
        return saved
    choices = choices_of(then)
    same = (base for base in redrawn(machine.scenarios, choices) if fingerprint(emit(base)) == then.base)
    base = next(same, None) or nearest(machine.scenarios, choices)
    if [peer.id for peer in base.peers] != [peer.id for peer in saved.peers] or fingerprint(
        faults_of(base)
    ) != then.scripted:
        raise OutdatedError("the property now has different peers or scripted faults")
    needs_time = then.quiet_from_ns is not None or any(map(_is_decided_at_end, saved.assertions))
    if needs_time and then.durations != (base.duration_ns, machine.max_duration_ms, machine.quiet_ms):
        raise OutdatedError("the property now has a different duration")
    kept = ("name", "duration_ns", "mutations", "triggered", "snapshots", "assertions", "shrink")
    scenario = replace(base, **{field: getattr(saved, field) for field in kept})
    scenario = passes.without_each(
        scenario, [fault for fault in faults_of(saved) if _is_ruled_out(fault, machine, base, then)]
    )
    facts = Facts(
        scenario=base, end_ns=saved.duration_ns, quiet_from_ns=then.quiet_from_ns, mutations=scenario.mutations
    )
    claims = bound(machine.assertions, facts)
    if not set(then.assertions).issubset(map(fingerprint, claims)):
        successors = [new for old in saved.assertions for new in _successors(old, claims, base)]
        scenario = passes.cut_at(passes.with_assertions(scenario, successors, claims), saved.duration_ns)
    return scenario


def _is_decided_at_end(claim: Assertion) -> bool:
    """Tell whether a longer run could satisfy an assertion that has failed."""
    if isinstance(claim, RulesHold):
        return ErrorSignature.parse(claim.error or "").function == TEARDOWN
    return bool(claim.min) if isinstance(claim, EventCount) else not claim.is_safety


def _is_ruled_out(entry: Mutation | Triggered, machine: Property, base: Scenario, then: Provenance) -> bool:
    """Tell whether the built-in rules have injected a fault whose kind or target the property no longer allows."""
    fault, allowed = mutation_of(entry), machine.faults
    if kind_of(fault) not in then.fault_kinds or fault.is_end(base):
        return False
    if kind_of(fault) not in allowed.kinds:
        return True
    if allowed.peers in ((), then.fault_peers) or not fault.peers_hit():
        return False
    exposed = [peer.id for peer in base.peers if peer.id in allowed.peers or peer.kind in allowed.peers]
    if isinstance(entry, Triggered):  # the event may be that of any of these peers
        return not set(entry.after.peers or [peer.id for peer in base.peers]).issubset(exposed)
    return not (all if isinstance(fault, Restart) else any)(peer in exposed for peer in fault.peers_hit())


def _successors(old: Assertion, claims: Sequence[Assertion], base: Scenario) -> Iterator[Assertion]:
    """Yield the current forms of a saved assertion. The run may be cut short, so correct code could fail any other."""
    if isinstance(old, RulesHold | Applies):
        yield old
    for new in claims:
        if isinstance(old, EventCount) and isinstance(new, EventCount) and old.min is None:
            if new.event_kind == old.event_kind and new.max is not None:
                yield replace(new, min=None)
        elif kind_of(new) == kind_of(old) and (
            isinstance(old, NamedCheck) or identity_of(new, base) == identity_of(old, base)
        ):
            yield new
