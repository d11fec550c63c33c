"""Turns the scenario of a known failure into an example of the current test (ruling V22).

A failure counts only if the test can still produce it, but a strategy cannot tell whether it contains a value. So we draw again
from the saved choices, as Hypothesis' database does. That alone would lose the bug whenever an edit shifts the choices, as a new
parameter or a wider range does. So we first look for the saved value among similar choices.
"""

import tomllib
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final, TypeVar

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.checks.applies import Applies
from simharness.checks.counts import EventCount
from simharness.checks.named_check import NamedCheck
from simharness.checks.templates import Facts
from simharness.model.assertions import Assertion
from simharness.model.errors import SimharnessError
from simharness.model.fault_ends import is_end
from simharness.model.fault_targets import peers_hit
from simharness.model.mutations import Mutation, Restart, Triggered, kind_of, mutation_of
from simharness.model.program_events import PROGRAM_KIND
from simharness.model.scenario import Scenario, faults_of
from simharness.properties._hypothesis import decode_choices, draw_ahead, draw_from
from simharness.properties.declared_assertions import bound
from simharness.properties.machine_example import Property
from simharness.properties.steps.rules_hold import RulesHold
from simharness.properties.steps.step import TEARDOWN, ErrorSignature
from simharness.scenario.emit import emit
from simharness.scenario.resolved import read_resolved
from simharness.shrink import passes
from simharness.shrink.origin import Choices, Provenance, fingerprint
from simharness.shrink.signature import identity_of

_T = TypeVar("_T")

_MAX_EDITS: Final = 1_000
_SAMPLES: Final = 200
_SMALL_CHOICES: Final = range(8)


class OutdatedError(SimharnessError):
    """The current test has no example that corresponds to a saved scenario."""


def redrawn(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[_T]:
    """Yield the value of some choices, then those of similar choices, then a fixed sample."""
    places = range(len(choices) + 1)
    edits = chain(
        (choices[index:] for index in places),
        (choices[:index] + choices[index + 1 :] for index in places),
        (
            (*choices[:kept], value, *choices[rest:])
            for value in _SMALL_CHOICES
            for index in places
            for kept, rest in ((0, index), (index, index), (index, index + 1))
        ),
    )
    for edited in islice(edits, _MAX_EDITS):
        for value, used in draw_from(strategy, edited):
            yield value
            if not used:  # it has no other value
                return
    for seed in range(_SAMPLES):
        if (sample := draw_ahead(lambda draws: draws(strategy), str(seed))[0]) is not None:
            yield sample


def nearest(scenarios: st.SearchStrategy[Scenario], choices: Choices) -> Scenario:
    """Return the first scenario of `redrawn`.

    Raises:
        OutdatedError: If there is none.
    """
    for scenario in redrawn(scenarios, choices):
        return scenario
    raise OutdatedError("the strategies of the test reject it")


def choices_of(provenance: Provenance | None) -> Choices:
    """Return the saved choices; none if they are missing or damaged."""
    return () if provenance is None else decode_choices(provenance.choices) or ()


def update_for_property(machine: Property, saved: Scenario, then: Provenance | None) -> Scenario:
    """Return a saved example with the current settings, fault kinds and assertions of a property. Its steps stay.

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
        raise OutdatedError("the property now has other peers or other scripted faults")
    needs_time = then.quiet_from_ns is not None or any(map(_is_decided_at_end, saved.assertions))
    if needs_time and then.durations != (base.duration_ns, machine.max_duration_ms, machine.quiet_ms):
        raise OutdatedError("the property now has another duration")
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


def read_saved(text: str) -> Scenario:
    """Read a saved file without validating it. Its paths may be relative to another directory, and its programs may be gone.

    Raises:
        OutdatedError: If it is not a scenario of this version.
    """
    try:
        tables = tomllib.loads(text)  # the file is brief: it omits the default link, and may share one `[program]`
        saved = read_resolved(text if "default_link" in tables else f'{text}\n[default_link]\noccupancy = "wire"')
    except ValueError as error:
        raise OutdatedError(str(error)) from None
    peers = [replace(peer, kind_config=tables.get(PROGRAM_KIND, peer.kind_config)) for peer in saved.peers]
    return replace(saved, peers=tuple(peers))


def _is_decided_at_end(claim: Assertion) -> bool:
    """Tell whether a longer run could satisfy an assertion that has failed."""
    if isinstance(claim, RulesHold):
        return ErrorSignature.parse(claim.error or "").function == TEARDOWN
    return bool(claim.min) if isinstance(claim, EventCount) else not claim.is_safety


def _is_ruled_out(entry: Mutation | Triggered, machine: Property, base: Scenario, then: Provenance) -> bool:
    """Tell whether the built-in rules have injected a fault whose kind or target the property no longer allows."""
    fault, allowed = mutation_of(entry), machine.faults
    if kind_of(fault) not in then.fault_kinds or is_end(fault, base):
        return False
    if kind_of(fault) not in allowed.kinds:
        return True
    if allowed.peers in ((), then.fault_peers) or not peers_hit(fault):
        return False
    exposed = [peer.id for peer in base.peers if peer.id in allowed.peers or peer.kind in allowed.peers]
    if isinstance(entry, Triggered):  # the event may be that of any of these peers
        return not set(entry.after.peers or [peer.id for peer in base.peers]).issubset(exposed)
    return not (all if isinstance(fault, Restart) else any)(peer in exposed for peer in peers_hit(fault))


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
