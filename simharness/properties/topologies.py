"""Base scenarios for any host kind: peers and links, without mutations and assertions.

They shrink towards fewer peers, small and round numbers, and seed 0.
"""

from collections.abc import Mapping
from typing import Any, Final, TypedDict, Unpack

from hypothesis import strategies as st

from simharness.model.errors import InputError, Problem, ScenarioError
from simharness.model.host import Kind, PeerFacts, why_no_kind
from simharness.model.links import LinkPolicy, Occupancy, RelayDecl
from simharness.model.safe_repr import shown
from simharness.model.scenario import LinkDecl, MeshDecl, MeshShape, PeerDecl, Scenario, SnapshotDecl
from simharness.model.units import NS_PER_MS
from simharness.properties.number_strategies import Number, ints, seeds, value_of
from simharness.properties.session_options import with_session_options
from simharness.registry import KINDS
from simharness.scenario.kind_config import resolve_config

Config = Mapping[str, Any] | st.SearchStrategy[Mapping[str, Any]]
"""A raw `kind_config` for every peer, or a strategy of one."""
PeerKinds = Kind | str | Mapping[Any, Number]  # `Any`, because a `dict[JsonKind, int]` is no `Mapping[Kind | str, int]`
"""A host kind or its name; or several, each with its number of peers."""

LETTERS = "abcdefghijklmnopqrstuvwxyz"
PLACEHOLDER_NS = NS_PER_MS * 1_000 * 3_600
"""Duration of a base scenario; a machine replaces it."""


def peer_ids(count: int) -> tuple[str, ...]:
    """Return the ids of `count` peers, in order: a, b, c and so on, or p000, p001 and so on for many peers."""
    if count <= len(LETTERS):
        return tuple(LETTERS[:count])
    digits = len(str(count - 1))
    return tuple(f"p{place:0{digits}d}" for place in range(count))


def use_kind(kind: Kind | str) -> Kind:
    """Return a kind given as an object or by name; an object is registered, so that scenarios may name it.

    Raises:
        InputError: If the name is unknown, or an object is no host kind.
    """
    if isinstance(kind, str):
        found = KINDS.get(kind)
        if found is None:
            rule = f"unknown host kind {kind!r}; choose from {', '.join(KINDS.names())}"
            raise InputError(file="(strategy)", field="kind", rule=rule)
        return found
    if (why := why_no_kind(kind)) is not None:
        raise InputError(file="(strategy)", field="kind", rule=f"{shown(kind)} is no host kind: {why}")
    known = KINDS.get(kind.kind_tag)
    if known is None or type(known) is not type(kind):
        KINDS.register(kind)
    return kind


SOME_REORDERING: Final = ints(0, 200_000, step=50_000)
"""How many messages a link delays until the next one has overtaken them, in ppm."""


@st.composite
def links(
    draw: st.DrawFn,
    *,
    latency_ms: Number = 5,
    jitter_ms: Number = 0,
    loss_ppm: Number = 0,
    reorder_ppm: Number = SOME_REORDERING,
    bandwidth_bps: Number = 25_000_000,
    cold_dial_ms: Number = 0,
    warm_after_ms: Number = 0,
    idle_ms: Number = 10_000,
    dial_timeout_ms: Number = 0,
    dial_failure_ppm: Number = 0,
    dial_retries: Number = 0,
    occupancy: Occupancy = "wire",
) -> LinkPolicy:
    """Link policies (§5.2), in milliseconds, bytes a second and parts per million.

    Some messages overtake others, as with UDP. For a protocol that uses one TCP connection to each peer, set `reorder_ppm` to 0.
    """
    return LinkPolicy(
        latency_ns=value_of(draw, latency_ms) * NS_PER_MS,
        jitter_stddev_ns=value_of(draw, jitter_ms) * NS_PER_MS,
        loss_prob_ppm=value_of(draw, loss_ppm),
        reorder_prob_ppm=value_of(draw, reorder_ppm),
        bandwidth_bps=value_of(draw, bandwidth_bps),
        cold_dial_penalty_ns=value_of(draw, cold_dial_ms) * NS_PER_MS,
        cache_warm_after_ns=value_of(draw, warm_after_ms) * NS_PER_MS,
        cache_invalidate_after_idle_ns=value_of(draw, idle_ms) * NS_PER_MS,
        dial_timeout_ns=value_of(draw, dial_timeout_ms) * NS_PER_MS,
        dial_failure_prob_ppm=value_of(draw, dial_failure_ppm),
        dial_retries=value_of(draw, dial_retries),
        occupancy=occupancy,
    )


@st.composite
def relays(
    draw: st.DrawFn,
    *,
    relay_id: str = "R",
    ingress_bps: Number = 1_000_000_000,
    egress_bps: Number = 100_000_000,
    queue_bytes: Number = 65_536,
    cold_start_ms: Number = 0,
) -> RelayDecl:
    """Relay policies (§5A.2), in bytes a second, bytes and milliseconds."""
    return RelayDecl(
        id=relay_id,
        ingress_capacity_bps=value_of(draw, ingress_bps),
        egress_capacity_bps_per_link=value_of(draw, egress_bps),
        queue_depth_bytes=value_of(draw, queue_bytes),
        cold_start_penalty_ns=value_of(draw, cold_start_ms) * NS_PER_MS,
    )


@st.composite
def meshes(
    draw: st.DrawFn,
    kind: PeerKinds = "echo",
    *,
    peers: Number = 3,
    config: Config | None = None,
    initial_state: str = "ready",
    tick_ms: Number = 100,
    link: st.SearchStrategy[LinkPolicy] | None = None,
    shape: MeshShape = "full",
    via: st.SearchStrategy[RelayDecl] | None = None,
    snapshot_every_ms: int | None = None,
    snapshots_until_ms: int = 60_000,
) -> Scenario:
    """Return base scenarios in which all links have the same policy: `meshes(KIND, peers=ints(2, 4))`.

    Several kinds are a table of their numbers: `meshes({SERVER: 3, CLIENT: ints(1, 2)})`.

    Args:
        draw: Given by Hypothesis; callers of `meshes` start with `kind`.
        kind: A host kind, or the name of one; or several, each with its number of peers.
        peers: The number of peers, if there is one kind.
        config: Their raw `kind_config`, checked and resolved by the kind.
        initial_state: Their initial state.
        tick_ms: Their tick period.
        link: The link policy; `links()` if not given.
        shape: The shape of the mesh: which peers have links.
        via: A relay that every pair goes through, instead of direct links.
        snapshot_every_ms: Period of declared snapshots; None for none.
        snapshots_until_ms: The time of the last one.

    Raises:
        ScenarioError: If the kind refuses the configuration. The error lists every mistake.
    """
    numbers = kind if isinstance(kind, Mapping) else {kind: peers}
    counts = {use_kind(one): value_of(draw, number) for one, number in numbers.items()}
    ids = peer_ids(sum(counts.values()))
    seed = draw(seeds())
    policy = draw(links() if link is None else link)
    relay = None if via is None else draw(via)
    raw = draw(config) if isinstance(config, st.SearchStrategy) else config or {}
    tick_ns = value_of(draw, tick_ms) * NS_PER_MS
    every = range(snapshot_every_ms, snapshots_until_ms + 1, snapshot_every_ms) if snapshot_every_ms else ()
    return Scenario(
        name="base",
        seed=seed,
        duration_ns=PLACEHOLDER_NS,
        default_tick_period_ns=tick_ns,
        default_link=policy,
        peers=_declared(counts, ids, raw, initial_state=initial_state, tick_ns=tick_ns),
        relays=() if relay is None else (relay,),
        meshes=(MeshDecl(shape=shape),) if relay is None else (),
        links=() if relay is None else _through(relay.id, ids),
        snapshots=tuple(SnapshotDecl(at_ns=at_ms * NS_PER_MS) for at_ms in every),
    )


class _MeshOptions(TypedDict, total=False):
    """The arguments of `meshes` that every shape has."""

    peers: Number
    config: Config | None
    initial_state: str
    tick_ms: Number
    link: st.SearchStrategy[LinkPolicy] | None
    via: st.SearchStrategy[RelayDecl] | None
    snapshot_every_ms: int | None
    snapshots_until_ms: int


def rings(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `meshes`, but every peer has links to its two neighbours."""
    return meshes(kind, shape="ring", **options)


def stars(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `meshes`, but every peer has a link to the first one only."""
    return meshes(kind, shape="star", **options)


def chains(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `meshes`, but every peer has links to the previous and the next one."""
    return meshes(kind, shape="chain", **options)


def relayed(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `meshes`, but every pair is routed through one relay."""
    if options.get("via") is None:
        options["via"] = relays()
    return meshes(kind, **options)


def _through(relay: str, ids: tuple[str, ...]) -> tuple[LinkDecl, ...]:
    """Return the legs that join every host pair at the relay."""
    inbound = tuple(LinkDecl(source=peer, target=relay) for peer in ids)
    return inbound + tuple(LinkDecl(source=relay, target=peer) for peer in ids)


def _declared(
    counts: Mapping[Kind, int], ids: tuple[str, ...], raw: Mapping[str, Any], *, initial_state: str, tick_ns: int
) -> tuple[PeerDecl, ...]:
    """Return the peers of all kinds, one kind after the other."""
    peers: list[PeerDecl] = []
    for kind, count in counts.items():
        declared = resolved_peers(kind, ids, raw, initial_state=initial_state, tick_ns=tick_ns)
        peers += declared[len(peers) : len(peers) + count]
    return tuple(peers)


def resolved_peers(
    kind: Kind, ids: tuple[str, ...], raw: Mapping[str, Any], *, initial_state: str, tick_ns: int
) -> tuple[PeerDecl, ...]:
    """Return the peers with their configuration checked and resolved by the kind (ruling B5).

    Raises:
        ScenarioError: If the kind refuses a peer. The error lists every mistake of the first such peer.
    """
    facts = [PeerFacts(id=peer, initial_state=initial_state, tick_period_ns=tick_ns, peer_ids=ids) for peer in ids]
    return tuple([resolved_peer(kind, raw, of) for of in facts])


def resolved_peer(kind: Kind, raw: Mapping[str, Any], facts: PeerFacts) -> PeerDecl:
    """Return a peer with its configuration checked and resolved by the kind, under the session's bugs and options.

    Raises:
        ScenarioError: If the kind refuses it. The error lists every mistake.
    """
    config, complaints = resolve_config(kind, with_session_options(kind.kind_tag, raw), facts)
    if complaints:
        place = facts.peer_ids.index(facts.id)
        raise ScenarioError(Problem("(strategy)", f"peers[{place}].{item.field}", item.rule) for item in complaints)
    return PeerDecl(id=facts.id, kind=kind.kind_tag, initial_state=facts.initial_state, kind_config=config)
