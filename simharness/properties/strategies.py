"""Strategies for numbers, links and base scenarios. They shrink towards fewer peers, round numbers and seed 0.

Each draw is an index in a list of less than 100 entries, the simplest first. Hypothesis sometimes draws constants that it finds in
imported modules, but never for numbers below 100. So an import cannot change a draw.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from itertools import pairwise
from typing import Any, Final, TypedDict, TypeVar, Unpack

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.model.errors import ArgumentError, Problem, ScenarioError
from simharness.model.kind import Kind, PeerFacts, describe_invalid_kind
from simharness.model.links import LinkPolicy, Occupancy, RelayDecl
from simharness.model.safe_repr import shown
from simharness.model.scenario import LinkDecl, MeshDecl, MeshShape, PeerDecl, Scenario, SnapshotDecl
from simharness.model.units import NS_PER_MS
from simharness.properties.session_options import with_session_options
from simharness.registry import KINDS
from simharness.scenario.kind_config import resolve_config

T = TypeVar("T")

POOL: Final = 64
"""The maximum number of favoured values, and of the parts of a range that one draw chooses from."""

Number = int | st.SearchStrategy[int]
"""A fixed integer, or a strategy for integers. Each numeric option of a strategy takes both.

Example:
    >>> link = sim.links(latency_ms=20, jitter_ms=sim.ints(0, 5))
"""


def ints(low: int, high: int, *, step: int = 1) -> st.SearchStrategy[int]:
    """Return a strategy for integers from `low` to `high`, both included. They shrink to `low` and then to round numbers.

    Every integer of the range can be drawn. In a range of more than 64, two of three draws give a boundary value or a round number.

    Args:
        low: Smallest value, which is also the simplest.
        high: Largest value.
        step: Distance between values, counted from `low`; the largest value is the last one not above `high`.

    Raises:
        ValueError: If the range is empty or the step is not positive.

    Example:
        >>> link = sim.links(latency_ms=sim.ints(10, 1_000, step=10))
        >>> find(link, bool).latency_ns // MS  # the simplest value
        10
    """
    if step < 1 or low > high:
        raise ValueError(f"ints({low}, {high}, step={step}) holds no value")
    return favouring(pool(low, high, step=step), step=step)


def favouring(favoured: Sequence[int], *, step: int = 1) -> st.SearchStrategy[int]:
    """Return integers from the smallest to the largest of `favoured`. Two of three are among these, and they shrink to the first.

    The others are most frequent where the favoured values are closest together.
    """
    ordered = sorted(favoured)
    if ordered[-1] - ordered[0] < len(ordered) * step:
        return st.sampled_from(favoured)
    bounds = [*ordered[:-1:2], ordered[-1]]
    gaps = [(low + step, (high - low) // step - 1) for low, high in pairwise(bounds) if high - low > step]
    return _from_runs(st.sampled_from([*((value, 1) for value in favoured), *gaps]), step)


@st.composite
def _from_runs(draw: st.DrawFn, runs: st.SearchStrategy[tuple[int, int]], step: int) -> int:
    """Draw a run, given as first value and length, and then one of its values, by narrowing it down to one of `POOL` parts."""
    first, length = draw(runs)
    while length > 1:
        part = -(-length // POOL)
        skipped = draw(st.sampled_from(range(-(-length // part)))) * part
        first, length = first + skipped * step, min(part, length - skipped)
    return first


def logarithmic(low: int, high: int) -> st.SearchStrategy[int]:
    """Return integers from `low` to `high`, favouring 1 to 9 times each power of ten. Short times are as likely as long ones."""
    values = [digit * 10**power for power in range(len(str(high))) for digit in range(1, 10)]
    return favouring([value for value in values if low <= value <= high])


def pool(low: int, high: int, *, step: int = 1) -> tuple[int, ...]:
    """Return the values that `ints` favours: `low`, then the numbers from round to less round, and the other boundary values."""
    values = range(low, high + 1, step)
    edges = [value for value in (values[-1], low + step, values[-1] - step) if value in values]
    inner = _roundest(values) if values[POOL:] else values
    return tuple(dict.fromkeys((low, *sorted(inner, key=_complexity), *edges)))


def _complexity(value: int) -> tuple[int, int]:
    """Order numbers by significant decimal digits, then by size."""
    return len(str(abs(value)).rstrip("0")), abs(value)


def _roundest(values: range) -> list[int]:
    """Return the roundest of many values, evenly spread. Leave room in the pool for the boundary values."""
    room = POOL - 4
    unit = 10 ** len(str(values[-1] - values[0]))
    roundest: list[int] = []
    while len(roundest) < room:
        finer = [value for value in _near_multiples(values, unit) if value not in roundest]
        thin = -(-len(finer) // (room - len(roundest)))
        roundest += finer[:: max(1, thin)]
        unit = max(1, unit // 10)
    return roundest


def _near_multiples(values: range, unit: int) -> list[int]:
    """Return, for every multiple of `unit` in the range, the value at or just below it; at most a few times the pool."""
    first = -(-values[0] // unit) * unit
    multiples = range(first, values[-1] + 1, unit)
    stride = max(1, len(multiples) // (4 * POOL))
    return list(dict.fromkeys(values[(value - values[0]) // values.step] for value in multiples[::stride]))


def value_of(draw: st.DrawFn, number: Number) -> int:
    """Draw a `Number` inside a composite strategy, or return it if it is fixed.

    Example:
        >>> @st.composite
        ... def configs(draw, quorum: sim.extension.Number = 2):
        ...     return {"quorum": sim.extension.value_of(draw, quorum)}
        >>> find(configs(quorum=sim.ints(3, 5)), bool)
        {'quorum': 3}
    """
    return number if isinstance(number, int) else draw(number)


def pick(items: Sequence[T]) -> st.SearchStrategy[T]:
    """Return one of `items`, shrinking to the first; a long sequence is drawn in two steps."""
    if len(items) <= POOL:
        return st.sampled_from(items)
    blocks = [items[start : start + POOL] for start in range(0, len(items), POOL)]
    return pick(blocks).flatmap(pick)


@cache
def seeds() -> st.SearchStrategy[int]:
    """Return a strategy for the seed of a scenario, from 0 to 4095. It shrinks to 0.

    Example:
        >>> @given(sim.seeds())
        ... def test_the_file_passes_with_any_seed(seed):
        ...     run = sim.simulate(sim.load("kv.toml", seed=seed))
        ...     assert run.verdicts[0].outcome == "Pass"
        >>> test_the_file_passes_with_any_seed()
    """
    digit = st.sampled_from(range(POOL))
    return st.builds(lambda high, low: high * POOL + low, digit, digit)


Config = Mapping[str, Any] | st.SearchStrategy[Mapping[str, Any]]
"""A raw `kind_config` for every peer, or a strategy of one."""
PeerKinds = (
    Kind | str | Mapping[Any, Number]
)  # `Any`, because a `dict[JsonKind, int]` is not a `Mapping[Kind | str, int]`
"""A host kind or its name; or several, each with its number of peers."""

LETTERS = "abcdefghijklmnopqrstuvwxyz"
DEFAULT_DURATION_NS: Final = 20_000 * NS_PER_MS
"""The duration of a base scenario. `max_duration_ms` of a property replaces it."""

Numbers = Mapping[str, int]


def peer_ids(count: int) -> tuple[str, ...]:
    """Return the ids that `sim.meshes` gives to `count` peers: letters for up to 26 peers, else numbers.

    Example:
        >>> sim.peer_ids(3)
        ('a', 'b', 'c')
        >>> sim.peer_ids(200)[:2]
        ('p000', 'p001')
    """
    if count <= len(LETTERS):
        return tuple(LETTERS[:count])
    digits = len(str(count - 1))
    return tuple(f"p{index:0{digits}d}" for index in range(count))


def use_kind(kind: Kind | str) -> Kind:
    """Return a kind given as an object or by name; an object is registered, so that scenarios may name it.

    Raises:
        InputError: If the name is unknown, or an object is not a host kind.
    """
    if isinstance(kind, str):
        registered = KINDS.get(kind)
        if registered is None:
            rule = f"unknown host kind {kind!r}; choose from {', '.join(KINDS.names())}"
            raise ArgumentError("kind", rule)
        return registered
    if (why := describe_invalid_kind(kind)) is not None:
        raise ArgumentError("kind", f"{shown(kind)} is not a host kind: {why}")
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
    """Return a strategy for a `LinkPolicy`. Each number may be a strategy.

    Some messages overtake others, as with UDP. For a protocol that uses one TCP connection to each peer, set `reorder_ppm` to 0.

    Args:
        draw: Given by Hypothesis.
        latency_ms: The one-way latency.
        jitter_ms: The standard deviation of the latency.
        loss_ppm: The probability that a message is lost.
        reorder_ppm: The probability that the next message overtakes a message. By default it is drawn, up to 20 %.
        bandwidth_bps: The bandwidth, in bytes per second.
        cold_dial_ms: The extra delay of a message that must open a connection.
        warm_after_ms: The time after a dial until the connection is warm, so that messages pay no such delay.
        idle_ms: The time without messages after which the connection is cold again.
        dial_timeout_ms: The duration of a dial that fails.
        dial_failure_ppm: The probability that a dial fails.
        dial_retries: How often a failed dial is repeated.
        occupancy: When the link is free for the next message; see `Occupancy`.

    Example:
        >>> wan = sim.links(latency_ms=sim.ints(20, 200), jitter_ms=5, loss_ppm=10_000)
        >>> class OverWan(Store):
        ...     scenarios = sim.meshes({SERVER: 1, CLIENT: 2}, link=wan)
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
    """Return a strategy for a `RelayDecl`, for the option `via` of `sim.meshes`. Each number may be a strategy.

    Args:
        draw: Given by Hypothesis.
        relay_id: The id of the relay.
        ingress_bps: The bytes per second that it receives, over all links.
        egress_bps: The bytes per second that it sends on each link.
        queue_bytes: The size of its queue. It drops a message that does not fit.
        cold_start_ms: The extra delay of the first message after `RELAY_BOOT`.

    Example:
        >>> small = sim.relays(queue_bytes=sim.ints(1_000, 8_000))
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
    initial_state: str = "ready",
    tick_ms: Number = 100,
    link: st.SearchStrategy[LinkPolicy] | None = None,
    shape: MeshShape = "full",
    via: st.SearchStrategy[RelayDecl] | None = None,
    snapshot_every_ms: int | None = None,
    snapshots_until_ms: int = 60_000,
) -> Scenario:
    """Return a strategy for scenarios without faults, in which all links have the same policy.

    The peers are called `a`, `b`, `c` and so on, in the order of their kinds.

    Args:
        draw: Given by Hypothesis.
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

    Example:
        >>> clusters = sim.meshes({SERVER: 1, CLIENT: sim.ints(1, 4)}, tick_ms=50)
        >>> [(peer.id, peer.kind) for peer in find(clusters, bool).peers]  # the simplest
        [('a', 'kv:SERVER'), ('b', 'kv:CLIENT')]
    """
    numbers = kind if isinstance(kind, Mapping) else {kind: peers}
    counts = {use_kind(peer_kind): value_of(draw, number) for peer_kind, number in numbers.items()}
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
        duration_ns=DEFAULT_DURATION_NS,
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
    """Like `sim.meshes`, but each peer has links to its two neighbours in a ring.

    Example:
        >>> ring = sim.extension.Topology(find(sim.rings(SERVER, peers=4), bool))
        >>> [peer for peer in "bcd" if ring.route("a", peer)]
        ['b', 'd']
    """
    return meshes(kind, shape="ring", **options)


def stars(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `sim.meshes`, but each peer has a link to the first peer only.

    Example:
        >>> star = sim.extension.Topology(find(sim.stars({SERVER: 1, CLIENT: 3}), bool))
        >>> [peer for peer in "acd" if star.route("b", peer)]
        ['a']
    """
    return meshes(kind, shape="star", **options)


def chains(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `sim.meshes`, but each peer has links to the previous and the next peer only.

    Example:
        >>> chain = sim.extension.Topology(find(sim.chains(SERVER, peers=4), bool))
        >>> [peer for peer in "bcd" if chain.route("a", peer)]
        ['b']
    """
    return meshes(kind, shape="chain", **options)


def relayed(kind: PeerKinds = "echo", **options: Unpack[_MeshOptions]) -> st.SearchStrategy[Scenario]:
    """Like `sim.meshes`, but all messages pass through one relay. `via` is `sim.relays()` by default.

    Example:
        >>> class SurvivesRelayOutage(Store):
        ...     scenarios = sim.relayed({SERVER: 1, CLIENT: 2})
        ...     faults = sim.faults(sim.RELAY_KILL, sim.RELAY_BOOT)
    """
    if options.get("via") is None:
        options["via"] = relays()
    return meshes(kind, **options)


def space(build: Callable[[Numbers], Scenario], /, **numbers: range | Sequence[int]) -> st.SearchStrategy[Scenario]:
    """Return a strategy for scenarios with a fixed plan of faults, in which only some numbers and the seed vary.

    Args:
        build: Builds a scenario, with its faults and its duration, from the drawn numbers.
        numbers: The values of each number. They shrink to the first one.

    Example:
        >>> def one_outage(numbers):
        ...     down_ns = numbers["down_ms"] * MS
        ...     outage = mutations.Restart(at_ns=200 * MS, peers=("a",), down_ns=down_ns)
        ...     put, get = scenario.mutations
        ...     return replace(scenario, mutations=(put, outage, get))
        >>> class SurvivesOutage(Store):
        ...     scenarios = sim.space(one_outage, down_ms=range(10, 300))
    """
    choices = {
        name: ints(values[0], values[-1], step=values.step) if isinstance(values, range) else st.sampled_from(values)
        for name, values in numbers.items()
    }

    @st.composite
    def scenarios(draw: st.DrawFn) -> Scenario:
        seed = draw(seeds())
        scenario: object = build({name: draw(values) for name, values in choices.items()})
        if not isinstance(scenario, Scenario):
            raise ArgumentError("sim.space(build)", f"returned {shown(scenario)}, not a `Scenario`")
        return replace(scenario, seed=seed)

    return scenarios()


def _through(relay: str, ids: tuple[str, ...]) -> tuple[LinkDecl, ...]:
    """Return the legs that join every host pair at the relay."""
    inbound = tuple(LinkDecl(source=peer, target=relay) for peer in ids)
    return inbound + tuple(LinkDecl(source=relay, target=peer) for peer in ids)


def _declared(
    counts: Mapping[Kind, int], ids: tuple[str, ...], raw: Mapping[str, Any], *, initial_state: str, tick_ns: int
) -> tuple[PeerDecl, ...]:
    """Return the peers of all kinds, one kind after the other."""
    kinds = [kind for kind, count in counts.items() for _ in range(count)]
    peers = {peer: (kind, raw) for peer, kind in zip(ids, kinds, strict=True)}
    return declare_peers(peers, tick_ns=tick_ns, initial_state=initial_state)


def declare_peers(
    peers: Mapping[str, tuple[Kind | str, Mapping[str, Any]]], *, tick_ns: int, initial_state: str | None = None
) -> tuple[PeerDecl, ...]:
    """Return the `peers` of a `Scenario` that a strategy builds by hand. Each kind validates and resolves its configuration.

    The bugs and options of the test session are applied too.

    Args:
        peers: The kind and the `kind_config` of each peer, by its id.
        tick_ns: Their tick period.
        initial_state: Their initial state; by default that of each kind.

    Raises:
        ScenarioError: If a kind refuses a peer. The error lists every mistake of the first such peer.

    Example:
        >>> kinds = {"server": (SERVER, {}), "alice": (CLIENT, {})}
        >>> peers = sim.declare_peers(kinds, tick_ns=50 * MS)
        >>> [(peer.id, peer.kind) for peer in peers]
        [('server', 'kv:SERVER'), ('alice', 'kv:CLIENT')]
    """
    ids, declared, kinds = tuple(peers), list[PeerDecl](), dict[str, Kind]()
    for index, (peer, (kind_or_name, raw)) in enumerate(peers.items()):
        kind = use_kind(kind_or_name)
        if kinds.setdefault(kind.kind_tag, kind) is not kind:
            rule = f"two host kinds have the name {kind.kind_tag!r}; give each a different name"
            raise ScenarioError([Problem(None, f"peers[{index}].kind", rule)])
        state = initial_state or kind.initial_state
        facts = PeerFacts(id=peer, initial_state=state, tick_period_ns=tick_ns, peer_ids=ids)
        config, errors = resolve_config(kind, with_session_options(kind.kind_tag, raw), facts)
        if errors:
            raise ScenarioError(Problem(None, f"peers[{index}].{field}", rule) for field, rule in errors)
        declared.append(PeerDecl(id=peer, kind=kind.kind_tag, initial_state=state, kind_config=config))
    return tuple(declared)
