"""Public Hypothesis strategies for the `scenarios` attribute of a property.

`meshes` and `relayed` draw *base* scenarios: peers and links, to which the property's rules add
faults. `space` draws complete scenarios from a function that the user writes. The values shrink
towards fewer peers, round numbers and seed 0. Seeds and known failures depend on the order of the
draws, so keep that order.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypedDict, Unpack

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws.numbers import Number, ints, seeds, value_of
from simharness.search.scenario_parts import declare_peers, links, use_kind
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.links import LinkPolicy, RelayDecl
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, MeshShape, PeerDecl, Scenario, SnapshotDecl
from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.support.units import NS_PER_MS

Config = Mapping[str, Any] | st.SearchStrategy[Mapping[str, Any]]
"""A raw `kind_config` for every peer, or a strategy of one."""
# The keys are `Any` because a `dict[JsonKind, int]` is not a `Mapping[Kind | str, int]`.
PeerKinds = Kind | str | Mapping[Any, Number]
"""A host kind or its name; or several, each with its number of peers."""

LETTERS = "abcdefghijklmnopqstuvwxyz"
"""There is no `r`, because the default relay is `R`, and ids must differ in more than case."""
DEFAULT_DURATION_NS: Final = 20_000 * NS_PER_MS
"""The duration of a base scenario. `max_duration_ms` of a property replaces it."""

Numbers = Mapping[str, int]


def peer_ids(count: int) -> tuple[str, ...]:
    """Return the ids that `sim.meshes` gives to `count` peers: letters except `r` for up to 25 peers, otherwise numbers.

    Example:
        >>> sim.strategies.peer_ids(3)
        ('a', 'b', 'c')
        >>> sim.strategies.peer_ids(200)[:2]
        ('p000', 'p001')
    """
    if count <= len(LETTERS):
        return tuple(LETTERS[:count])
    digits = len(str(count - 1))
    return tuple(f"p{index:0{digits}d}" for index in range(count))


@checked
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
    """Return a `RelayDecl` strategy for the `via` option of `sim.meshes`. Each number may be a strategy.

    Args:
        draw: Given by Hypothesis.
        relay_id: The id of the relay.
        ingress_bps: The bytes per second that it receives, over all links.
        egress_bps: The bytes per second that it sends on each link.
        queue_bytes: The size of its queue. It drops a message that does not fit.
        cold_start_ms: The extra delay of the first message after `RelayBoot`.

    Example:
        >>> small = sim.strategies.relays(queue_bytes=sim.ints(1_000, 8_000))
        >>> class BehindSmallRelay(Store):
        ...     scenarios = sim.meshes({SERVER: 1, CLIENT: 2}, via=small)
    """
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
    initial_state: str | None = None,
    tick_ms: Number = 100,
    link: st.SearchStrategy[LinkPolicy] | None = None,
    shape: MeshShape = "full",
    via: st.SearchStrategy[RelayDecl] | None = None,
    snapshot_every_ms: int | None = None,
    snapshots_until_ms: int = 60_000,
) -> Scenario:
    """Return a strategy for scenarios without faults, in which all links have the same policy.

    The peers are named `a`, `b`, `c` and so on, in the order of their host kinds.

    Args:
        draw: Given by Hypothesis.
        kind: A host kind, or the name of one; or several, each with its number of peers.
        peers: The number of peers, for a single host kind.
        config: Their raw `kind_config`, which the host kind checks and resolves.
        initial_state: Their initial state; defaults to each host kind's.
        tick_ms: Their tick period.
        link: The link policy; `links()` if not given.
        shape: Which peers have links: all pairs (`"full"`), neighbours (`"ring"`, `"chain"`), or the first peer and
            every other peer (`"star"`).
        via: A relay that every pair goes through, instead of direct links.
        snapshot_every_ms: The interval between state snapshots; None disables them.
        snapshots_until_ms: The time of the last one.

    Raises:
        ScenarioError: If the host kind refuses the configuration. The error lists every mistake.

    Example:
        >>> clusters = sim.meshes({SERVER: 1, CLIENT: sim.ints(1, 4)}, tick_ms=50)
        >>> [(peer.id, peer.kind) for peer in find(clusters, bool).peers]  # the simplest
        [('a', 'kv:SERVER'), ('b', 'kv:CLIENT')]
        >>> ring = find(sim.meshes(SERVER, peers=4, shape="ring"), bool)
        >>> [peer for peer in "bcd" if sim.extension.Topology(ring).route("a", peer)]
        ['b', 'd']
    """
    numbers = kind if isinstance(kind, Mapping) else {kind: peers}
    counts = {use_kind(peer_kind): value_of(draw, number) for peer_kind, number in numbers.items()}
    ids = peer_ids(sum(counts.values()))
    seed = draw(seeds())
    policy: object = draw(links() if link is None else link)
    if not isinstance(policy, LinkPolicy):
        raise ArgumentError("link", f"must be a strategy such as `sim.links()`, but it gave {shown(policy)}")
    relay: object = None if via is None else draw(via)
    if not isinstance(relay, RelayDecl | None):
        raise ArgumentError("via", f"must be a strategy such as `sim.strategies.relays()`, but it gave {shown(relay)}")
    raw_config = draw(config) if isinstance(config, st.SearchStrategy) else config or {}
    tick_ns = value_of(draw, tick_ms) * NS_PER_MS
    snapshot_times_ms = range(snapshot_every_ms, snapshots_until_ms + 1, snapshot_every_ms) if snapshot_every_ms else ()
    return Scenario(
        name="base",
        seed=seed,
        duration_ns=DEFAULT_DURATION_NS,
        default_tick_period_ns=tick_ns,
        default_link=policy,
        peers=_declare_peers_by_kind(counts, ids, raw_config, initial_state=initial_state, tick_ns=tick_ns),
        relays=() if relay is None else (relay,),
        meshes=(MeshDecl(shape=shape),) if relay is None else (),
        links=() if relay is None else _relay_links(relay.id, ids),
        snapshots=tuple(SnapshotDecl(at_ns=at_ms * NS_PER_MS) for at_ms in snapshot_times_ms),
    )


class _MeshOptions(TypedDict, total=False):
    """The arguments of `meshes` that `relayed` passes on."""

    peers: Number
    config: Config | None
    initial_state: str | None
    tick_ms: Number
    link: st.SearchStrategy[LinkPolicy] | None
    via: st.SearchStrategy[RelayDecl] | None
    snapshot_every_ms: int | None
    snapshots_until_ms: int


def relayed(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `sim.meshes`, but all messages pass through one relay. `via` is `sim.strategies.relays()` by default.

    Example:
        >>> class SurvivesRelayOutage(Store):
        ...     scenarios = sim.strategies.relayed({SERVER: 1, CLIENT: 2})
        ...     faults = sim.faults(sim.fault.RelayKill, sim.fault.RelayBoot)
    """
    if options.get("via") is None:
        options["via"] = relays()
    return meshes(kind, **options)


def space(build: Callable[[Numbers], Scenario], /, **numbers: range | Sequence[int]) -> st.SearchStrategy[Scenario]:
    """Return a strategy for scenarios with a fixed fault plan, in which only some numbers and the seed vary.

    Args:
        build: Builds a scenario, with its faults and its duration, from the drawn numbers.
        numbers: The values of each number. They shrink to the first one.

    Example:
        >>> def one_outage(numbers):
        ...     down_ns = numbers["down_ms"] * MS
        ...     outage = sim.fault.Restart(at_ns=200 * MS, peers=("a",), down_ns=down_ns)
        ...     put, get = scenario.mutations
        ...     return replace(scenario, mutations=(put, outage, get))
        >>> class SurvivesOutage(Store):
        ...     scenarios = sim.space(one_outage, down_ms=range(10, 300))
    """
    strategies = {name: _number_strategy(values) for name, values in numbers.items()}

    @st.composite
    def scenarios(draw: st.DrawFn) -> Scenario:
        seed = draw(seeds())
        scenario: object = build({name: draw(strategy) for name, strategy in strategies.items()})
        if not isinstance(scenario, Scenario):
            raise ArgumentError("sim.space(build)", f"returned {shown(scenario)}, not a `Scenario`")
        return replace(scenario, seed=seed)

    return scenarios()


def _number_strategy(values: range | Sequence[int]) -> st.SearchStrategy[int]:
    if isinstance(values, range):
        return ints(values[0], values[-1], step=values.step)
    return st.sampled_from(values)


def _relay_links(relay: str, ids: tuple[str, ...]) -> tuple[LinkDecl, ...]:
    """Return the links from every peer to the relay, and back."""
    inbound = tuple(LinkDecl(source=peer, target=relay) for peer in ids)
    return inbound + tuple(LinkDecl(source=relay, target=peer) for peer in ids)


def _declare_peers_by_kind(
    counts: Mapping[Kind, int],
    ids: tuple[str, ...],
    raw_config: Mapping[str, Any],
    *,
    initial_state: str | None,
    tick_ns: int,
) -> tuple[PeerDecl, ...]:
    """Return the peers of all kinds, one kind after the other."""
    kinds = [kind for kind, count in counts.items() for _ in range(count)]
    peers = {peer: (kind, raw_config) for peer, kind in zip(ids, kinds, strict=True)}
    return declare_peers(peers, tick_ns=tick_ns, initial_state=initial_state)
