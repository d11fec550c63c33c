"""Ways to make a scenario smaller: each pass yields candidates, most ambitious first.

The passes remove faults, peers, links, snapshots and time, and they reduce impairments. They never change the bounds of assertions,
capacities, the seed or the start times of faults. A `kind_config` only loses the ids of removed peers. `shrink.rules` decides which
candidates are allowed.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from simharness.contracts.assertions import Assertion
from simharness.contracts.fault_ends import LASTING, ends
from simharness.contracts.links import LinkRef
from simharness.contracts.mutations import LatencySpike, MessageDelay, Mutation, RelayBuffer, kind_of
from simharness.contracts.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario, faults_of
from simharness.contracts.triggers import Triggered, mutation_of
from simharness.core.rng import Stream
from simharness.core.units import NS_PER_MS, NS_PER_S

Pass = Callable[[Scenario], Iterator[Scenario]]
_Item = TypeVar("_Item")

_Delay = LatencySpike | RelayBuffer | MessageDelay
_DELAYS: Final = (LatencySpike, RelayBuffer, MessageDelay)
"""Faults that may last longer: each message is delayed no more than before. A longer pause or loss may break correct code."""
_SEEDS: Final = 1_000
"""The seeds that are tried for a smaller scenario."""
_MOST_ALIKE: Final = 4
"""The most faults of one kind that are tried together."""
_PARTS: Final = 8
"""The number of lengths that are tried for a fault."""
_TIMES: Final = ("at_ns", "after_ns", "from_ns", "window_start_ns")
_IMPAIRMENTS: Final = {
    "latency_ns": 0,
    "jitter_stddev_ns": 0,
    "loss_prob_ppm": 0,
    "reorder_prob_ppm": 0,
    "cold_dial_penalty_ns": 0,
    "dial_timeout_ns": 0,
    "dial_failure_prob_ppm": 0,
    "dial_retries": 0,
    "cold_start_penalty_ns": 0,
    "prob_ppm": 0,
    "floor_ns": 0,
    "factor_x100": 100,
    "duration_ns": 1,
    "offset_ns": 0,
    "drift_ppm": 0,
    "down_ns": 0,
    "gap_ns": 0,
    "delay_ns": 0,
    "kept_ppm": 0,
}
"""The impairments of links, relays and mutations, each with the value that has no effect."""


def without_faults(scenario: Scenario) -> Iterator[Scenario]:
    """Remove successive faults with their ends: all, halves, quarters, down to single ones."""
    for kept in sublists(faults_with_ends(scenario)):
        yield _with_faults(scenario, kept)


def _with_faults(scenario: Scenario, faults: Iterable[tuple[int, ...]]) -> Scenario:
    """Return the scenario with only these of its faults, as `faults_with_ends` gives them."""
    injected = faults_of(scenario)
    return with_mutations(
        scenario, [injected[place] for place in sorted({place for fault in faults for place in fault})]
    )


def without_unused(scenario: Scenario, applied: Container[Triggered]) -> Iterator[Scenario]:
    """Remove the faults that still waited for their event when the run ended."""
    injected, faults = faults_of(scenario), faults_with_ends(scenario)
    used = [fault for fault in faults if fault[0] < len(scenario.mutations) or injected[fault[0]] in applied]
    if len(used) < len(faults):
        yield _with_faults(scenario, used)


def without_series(scenario: Scenario) -> Iterator[Scenario]:
    """Keep one series of faults, or remove one, or keep only its first fault. A series is the same fault after several events."""
    injected, faults = faults_of(scenario), faults_with_ends(scenario)
    series: dict[Mutation | Triggered, list[tuple[int, ...]]] = {}
    for fault in faults:
        series.setdefault(_after_event(injected[fault[0]], 1), []).append(fault)
    long = [one for one in series.values() if len(one) > 1]
    yield from (_with_faults(scenario, one) for one in long if len(series) > 1)
    for gone in (*long, *[one[1:] for one in long]):
        yield _with_faults(scenario, [fault for fault in faults if fault not in gone])


def joined_faults(scenario: Scenario) -> Iterator[Scenario]:
    """Let one of several delays of the same messages last as long as all of them, and remove the others."""
    injected = faults_of(scenario)
    alike: dict[Mutation, list[int]] = {}
    for place, one in enumerate(injected):
        fault = mutation_of(one)
        if isinstance(fault, _DELAYS):
            plain = {name: 0 for name in ("at_ns", *_IMPAIRMENTS) if hasattr(fault, name)}
            alike.setdefault(replace(fault, **plain), []).append(place)
    for places in alike.values():
        if len(places) > 1:
            lasts_ns = sum(_delay_of(injected[place]).duration_ns for place in places)
            others = [one for place, one in enumerate(injected) if place not in places]
            yield from (with_mutations(scenario, [_lasting(injected[place], lasts_ns), *others]) for place in places)


def _delay_of(one: Mutation | Triggered) -> _Delay:
    fault = mutation_of(one)
    assert isinstance(fault, _DELAYS)
    return fault


def _lasting(one: Mutation | Triggered, lasts_ns: int) -> Mutation | Triggered:
    longer = replace(_delay_of(one), duration_ns=lasts_ns)
    return replace(one, mutation=longer) if isinstance(one, Triggered) else longer


def resampled(scenario: Scenario, end_ns: int) -> Iterator[Scenario]:
    """Yield scenarios that end at `end_ns`, with a part of the faults and another seed.

    Without a fault the hosts draw other random numbers, so the failure may disappear by chance. Under another seed it may return.
    With fewer faults there are fewer events, so a fault may also follow an earlier event of its kind.
    """
    injected, faults, random = faults_of(scenario), faults_with_ends(scenario), Stream(b"shrink")
    for seed in range(1, _SEEDS + 1):
        part = _of_one_kind if random.below(2) else _random_part
        yield replace(with_mutations(scenario, part(injected, faults, random)), seed=seed, duration_ns=end_ns)


def _random_part(
    injected: Sequence[Mutation | Triggered], faults: Sequence[tuple[int, ...]], random: Stream
) -> list[Mutation | Triggered]:
    """Return some of the faults with their ends. Each follows the same event as before, or the previous one of its kind."""
    chosen = list(faults)
    for _ in range(1 + random.below(max(1, len(faults) - 1))):
        chosen.pop(random.below(len(chosen)))
    left: list[Mutation | Triggered] = []
    for fault in chosen:
        sooner = random.below(2)
        left += [_sooner(injected[place], sooner) for place in fault]
    return left


def _of_one_kind(
    injected: Sequence[Mutation | Triggered], faults: Sequence[tuple[int, ...]], random: Stream
) -> list[Mutation | Triggered]:
    """Return a few faults of one kind with their ends, after the first events.

    Many bugs need the same fault several times, such as a pause of each new leader.
    """
    kind = _kind_and_event(injected[faults[random.below(len(faults))][0]])
    alike = [fault for fault in faults if _kind_and_event(injected[fault[0]]) == kind]
    few = alike[: min(_MOST_ALIKE, max(1, len(faults) - 1))]
    return [_after_event(injected[place], nth) for nth, fault in enumerate(few, 1) for place in fault]


def reseeded_without_peers(scenario: Scenario, end_ns: int) -> Iterator[Scenario]:
    """Yield scenarios that end at `end_ns`, without some random peers and with another seed.

    The remaining hosts draw other random numbers too, so the failure may need another seed, and more time. They also record fewer
    events, so faults that follow an event follow an earlier one. Other faults may end earlier.
    """
    random = Stream(b"shrink peers")
    for seed in range(1, _SEEDS + 1):
        smaller: Scenario | None = scenario
        for _ in range(1 + random.below(len(scenario.peers) - 2)):
            if smaller is not None:
                smaller = _drop_vertex(smaller, smaller.peers[random.below(len(smaller.peers))].id)
        if smaller is not None and _kinds(smaller) == _kinds(scenario):
            nth = {one.after.nth: 1 + random.below(one.after.nth) for one in smaller.triggered}
            earlier = [replace(one, after=replace(one.after, nth=nth[one.after.nth])) for one in smaller.triggered]
            timed = _ending_earlier(smaller, random)
            yield replace(smaller, seed=seed, duration_ns=end_ns, triggered=tuple(earlier), mutations=timed)


def _ending_earlier(scenario: Scenario, random: Stream) -> tuple[Mutation, ...]:
    """Return the mutations of a scenario, with shorter faults: each end comes earlier by a random part of the duration."""
    mutations = list(scenario.mutations)
    for fault, *end in faults_with_ends(replace(scenario, triggered=())):
        for place in end:
            lasts_ns = mutations[place].at_ns - mutations[fault].at_ns
            earlier_ns = lasts_ns * random.below(_PARTS) // _PARTS
            mutations[place] = replace(mutations[place], at_ns=mutations[place].at_ns - earlier_ns)
    return tuple(mutations)


def _kind_and_event(one: Mutation | Triggered) -> tuple[str, str | None]:
    return (kind_of(one.mutation), one.after.event) if isinstance(one, Triggered) else (kind_of(one), None)


def _sooner(one: Mutation | Triggered, events: int) -> Mutation | Triggered:
    """Let a mutation follow an earlier event of its kind."""
    return _after_event(one, max(1, one.after.nth - events)) if isinstance(one, Triggered) else one


def _after_event(one: Mutation | Triggered, nth: int) -> Mutation | Triggered:
    """Let a mutation that follows an event follow the `nth` one of its kind, if that is earlier."""
    return replace(one, after=replace(one.after, nth=min(nth, one.after.nth))) if isinstance(one, Triggered) else one


def with_mutations(scenario: Scenario, injected: Sequence[Mutation | Triggered]) -> Scenario:
    """Return the scenario with other mutations."""
    return replace(
        scenario,
        mutations=tuple([one for one in injected if not isinstance(one, Triggered)]),
        triggered=tuple([one for one in injected if isinstance(one, Triggered)]),
    )


def faults_with_ends(scenario: Scenario) -> tuple[tuple[int, ...], ...]:
    """Return the indices of each fault, with that of the first mutation that ends it."""
    injected = faults_of(scenario)
    faults = [place for place in range(len(injected)) if _is_fault(place, injected, scenario)]
    ends = [_end_of(place, injected, scenario) for place in faults]
    return tuple([(place,) if end is None else (place, end) for place, end in zip(faults, ends, strict=True)])


def _is_fault(place: int, injected: Sequence[Mutation | Triggered], scenario: Scenario) -> bool:
    """Tell whether a mutation does more than end others."""
    one = injected[place]
    lasting = isinstance(mutation_of(one), LASTING)
    return lasting or not any(_ends(one, fault, scenario) for fault in injected)


def _end_of(place: int, injected: Sequence[Mutation | Triggered], scenario: Scenario) -> int | None:
    """Return the index of the first mutation that ends another one."""
    later = [
        (one.after.delay_ns if isinstance(one, Triggered) else one.at_ns, other)
        for other, one in enumerate(injected)
        if other != place and _ends(one, injected[place], scenario)
    ]
    return min(later)[1] if later else None


def _ends(later: Mutation | Triggered, fault: Mutation | Triggered, scenario: Scenario) -> bool:
    """Tell whether one mutation ends another. Those that follow events must follow the same one."""
    if isinstance(later, Triggered) and isinstance(fault, Triggered):
        same = (later.after.event, later.after.nth) == (fault.after.event, fault.after.nth)
        in_order = later.after.delay_ns >= fault.after.delay_ns
        return same and in_order and ends(later.mutation, fault.mutation, scenario)
    if isinstance(later, Triggered) or isinstance(fault, Triggered):
        return False
    return ends(later, fault, scenario)


def after_earlier_events(scenario: Scenario) -> Iterator[Scenario]:
    """Let the faults after one event follow an earlier event of its kind. With fewer peers there may be no 80th event."""
    for event, nth in dict.fromkeys((one.after.event, one.after.nth) for one in scenario.triggered):
        for earlier in dict.fromkeys((1, nth // 2, nth - 1)):
            if 0 < earlier < nth:
                moved = (
                    replace(one, after=replace(one.after, nth=earlier))
                    if (one.after.event, one.after.nth) == (event, nth)
                    else one
                    for one in scenario.triggered
                )
                yield replace(scenario, triggered=tuple(moved))


def without_peers(scenario: Scenario) -> Iterator[Scenario]:
    """Remove one peer, the last first, with everything that names it. A peer of each kind stays, because others may need it."""
    for peer in reversed(scenario.peers):
        smaller = _drop_vertex(scenario, peer.id)
        if smaller is not None and len(smaller.peers) > 1 and _kinds(smaller) == _kinds(scenario):
            yield smaller


def without_links(scenario: Scenario) -> Iterator[Scenario]:
    """Remove a relay with its routes, a mesh, or successive links."""
    for relay in reversed(scenario.relays):
        smaller = _drop_vertex(scenario, relay.id)
        if smaller is not None:
            yield smaller
    for index in reversed(range(len(scenario.meshes))):
        yield replace(scenario, meshes=scenario.meshes[:index] + scenario.meshes[index + 1 :])
    for kept in sublists(scenario.links):
        yield replace(scenario, links=kept)


def without_snapshots(scenario: Scenario) -> Iterator[Scenario]:
    """Remove successive snapshots."""
    for kept in sublists(scenario.snapshots):
        yield replace(scenario, snapshots=kept)


def shorter(scenario: Scenario) -> Iterator[Scenario]:
    """Remove the second half of the run."""
    yield from cut_at(scenario, scenario.duration_ns // 2)


def cut_at(scenario: Scenario, end_ns: int) -> Iterator[Scenario]:
    """Yield the scenario with the end `end_ns`, if its assertions can still be judged.

    The first candidate has no mutations after the end. In the second, mutations that end a fault move to the end of the run, so
    that every fault still ends.
    """
    if not 0 < end_ns < scenario.duration_ns:
        return
    clipped = [_clip(assertion, end_ns) for assertion in scenario.assertions]
    assertions = tuple(assertion for assertion in clipped if assertion is not None)
    if len(assertions) < len(clipped):
        return
    in_time = sorted(scenario.mutations, key=lambda mutation: mutation.at_ns)
    before = tuple(item for item in in_time if item.at_ns <= end_ns)
    late = [item for item in in_time if item.at_ns > end_ns]
    needed = tuple(replace(item, at_ns=end_ns) for item in late if any(ends(item, fault, scenario) for fault in before))
    for mutations in (before, (*before, *needed)) if needed else (before,):
        yield replace(
            scenario,
            duration_ns=end_ns,
            mutations=mutations,
            snapshots=tuple(item for item in scenario.snapshots if item.at_ns <= end_ns),
            assertions=assertions,
        )


def ends_to_try(failed_at_ns: int) -> Iterator[int]:
    """Yield ends just after the failure: the next millisecond, then the next tenth of a second, then the next second."""
    for unit in (NS_PER_MS, 100 * NS_PER_MS, NS_PER_S):
        yield (failed_at_ns // unit + 1) * unit


def milder(scenario: Scenario) -> Iterator[Scenario]:
    """Remove each impairment, or else halve it, or else round it down to one digit. Faults also hit fewer peers and links."""
    for default_link in _milder(scenario.default_link):
        yield replace(scenario, default_link=default_link)
    for index, relay in enumerate(scenario.relays):
        for item in _milder(relay):
            yield replace(scenario, relays=_swap(scenario.relays, index, item))
    for index, mesh in enumerate(scenario.meshes):
        for overrides in _milder(mesh.overrides):
            yield replace(scenario, meshes=_swap(scenario.meshes, index, replace(mesh, overrides=overrides)))
    for index, link in enumerate(scenario.links):
        for overrides in _milder(link.overrides):
            yield replace(scenario, links=_swap(scenario.links, index, replace(link, overrides=overrides)))
    yield from _milder_faults(scenario)


def _milder_faults(scenario: Scenario) -> Iterator[Scenario]:
    for index, mutation in enumerate(scenario.mutations):
        for less in _milder(mutation):
            yield replace(scenario, mutations=_swap(scenario.mutations, index, less))
    for index, triggered in enumerate(scenario.triggered):
        for less in _milder(triggered.mutation):
            yield replace(scenario, triggered=_swap(scenario.triggered, index, replace(triggered, mutation=less)))


PASSES: Final[tuple[Pass, ...]] = (
    without_faults,
    after_earlier_events,
    without_peers,
    without_links,
    without_snapshots,
    shorter,
    milder,
)
"""Every pass, in the order in which they are tried."""


# --- helpers -------------------------------------------------------------------------------------------------------


def sublists(items: tuple[_Item, ...]) -> Iterator[tuple[_Item, ...]]:
    """Yield `items` without successive members: first without all, then without smaller and smaller parts, the last part first."""
    size = len(items)
    while size:
        for end in range(len(items), 0, -size):
            yield items[: max(0, end - size)] + items[end:]
        size //= 2


def _swap(items: Sequence[_Item], index: int, item: _Item) -> tuple[_Item, ...]:
    return (*items[:index], item, *items[index + 1 :])


def _clip(assertion: Assertion, end_ns: int) -> Assertion | None:
    """Return the assertion for a run that ends at `end_ns`, or None if it needs more time. Only a window may become shorter."""
    start = getattr(assertion, "window_start_ns", None)
    if start is not None and start > end_ns:
        return None
    if getattr(assertion, "window_end_ns", None) is not None:
        return replace(assertion, window_end_ns=min(end_ns, assertion.window_end_ns))  # type: ignore[union-attr, type-var]
    begin = next((value for name in _TIMES if (value := getattr(assertion, name, None)) is not None), 0)
    return assertion if begin + getattr(assertion, "within_ns", 0) <= end_ns else None


def _milder(item: Any) -> Iterator[Any]:
    for several in ("peers", "links"):
        kept = sublists(getattr(item, several, None) or ())
        yield from (replace(item, **{several: some}) for some in kept if some)
    for name, nothing in _IMPAIRMENTS.items():
        value = getattr(item, name, None)
        if value is None or abs(value) <= nothing:
            continue
        sign, size = (-1, -value) if value < 0 else (1, value)
        digits = 10 ** (len(str(size)) - 1)
        for smaller in dict.fromkeys((nothing, max(nothing, size // 2), max(nothing, size // digits * digits))):
            if smaller < size:
                yield replace(item, **{name: sign * smaller})


def _kinds(scenario: Scenario) -> frozenset[str]:
    return frozenset(peer.kind for peer in scenario.peers)


def _drop_vertex(scenario: Scenario, gone: str) -> Scenario | None:
    """Remove a peer or a relay with everything that names it, or return None if an assertion is about it."""
    assertions = []
    for assertion in scenario.assertions:
        if gone in (getattr(assertion, "peer", None), getattr(assertion, "relay", None)):
            return None
        kept = _without_names(assertion, gone)
        if kept is None:
            return None
        assertions.append(kept)
    mutations = (_mutation_without(mutation, gone) for mutation in scenario.mutations)
    meshes = (_mesh_without(mesh, gone) for mesh in scenario.meshes)
    return replace(
        scenario,
        peers=tuple(_peer_without(peer, gone) for peer in scenario.peers if peer.id != gone),
        relays=tuple(relay for relay in scenario.relays if relay.id != gone),
        meshes=tuple(mesh for mesh in meshes if mesh is not None),
        links=tuple(link for link in scenario.links if not _touches(link, gone)),
        mutations=tuple(mutation for mutation in mutations if mutation is not None),
        triggered=tuple(one for one in map(partial(_triggered_without, gone), scenario.triggered) if one is not None),
        assertions=tuple(assertions),
    )


def _without_names(assertion: Assertion, gone: str) -> Assertion | None:
    """Drop an id from the peers or observers of an assertion; None if no peer would be left."""
    for name in ("peers", "observers"):
        listed = getattr(assertion, name, None)
        if listed is not None and gone in listed:
            kept = tuple(item for item in listed if item != gone)
            return replace(assertion, **{name: kept}) if kept else None
    return assertion


def _mutation_without(mutation: Mutation, gone: str) -> Mutation | None:
    """Drop an id from a mutation; None if nothing would be left of it."""
    changed: dict[str, tuple[Any, ...]] = {}
    for name in mutation.__struct_fields__:
        value = getattr(mutation, name)
        if name in ("peer", "relay", "source", "target") and value == gone:
            return None
        if isinstance(value, tuple):
            kept = tuple(item for item in value if item != gone and not _touches(item, gone))
            if not kept:
                return None
            changed[name] = kept
    return replace(mutation, **changed)


def _triggered_without(gone: str, one: Triggered) -> Triggered | None:
    """Drop an id from the peers whose events count; None if none would be left, or if the mutation names it."""
    counted = one.after.peers and tuple(peer for peer in one.after.peers if peer != gone)
    if counted == () or _mutation_without(one.mutation, gone) != one.mutation:
        return None
    return replace(one, after=replace(one.after, peers=counted))


def _touches(item: LinkDecl | LinkRef | str, gone: str) -> bool:
    return not isinstance(item, str) and gone in (item.source, item.target, getattr(item, "via", None))


def _mesh_without(mesh: MeshDecl, gone: str) -> MeshDecl | None:
    if mesh.peers is None or gone not in mesh.peers:
        return mesh
    kept = tuple(peer for peer in mesh.peers if peer != gone)
    return replace(mesh, peers=kept) if len(kept) > 1 else None


def _peer_without(peer: PeerDecl, gone: str) -> PeerDecl:
    """Drop an id from every list of strings in a `kind_config` that holds it, such as seeds and targets."""
    config = {
        name: [item for item in value if item != gone] if isinstance(value, list) else value
        for name, value in peer.kind_config.items()
    }
    return replace(peer, kind_config=config)
