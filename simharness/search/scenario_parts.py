"""Build the links and peers of generated scenarios.

The scenario strategies of properties and service tests share these helpers. `links` and
`declare_peers` are also public, for users who write their own strategy. A host kind is the factory
for a peer's code; scenarios refer to it by its name in the registry `KINDS`.
"""

from collections.abc import Mapping
from typing import Any, Final

import tomli_w
from hypothesis import strategies as st

from simharness.search.draws.numbers import Number, ints, value_of
from simharness.search.session_options import with_session_options
from simharness.search.unshared_imports import with_own_imports
from simharness.simulator.hosts.kind import Kind, PeerFacts, describe_invalid_kind
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.links import LinkPolicy, Occupancy
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support.checked import checked
from simharness.support.errors import ArgumentError, Problem, ScenarioError
from simharness.support.safe_repr import shown
from simharness.support.units import NS_PER_MS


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
"""The default probability that a message is overtaken by the next message, in parts per million."""


@checked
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
        idle_ms: The idle time after which the connection is cold again.
        dial_timeout_ms: The duration of a dial that fails.
        dial_failure_ppm: The probability that a dial fails.
        dial_retries: How many times a failed dial is retried.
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


def declare_peers(
    peers: Mapping[str, tuple[Kind | str, Mapping[str, Any]]], *, tick_ns: int, initial_state: str | None = None
) -> tuple[PeerDecl, ...]:
    """Return the `peers` for a hand-built `Scenario`. Each host kind validates and resolves its configuration.

    The test session's planted bugs and options also apply.

    Args:
        peers: Each peer's host kind and `kind_config`, by peer id.
        tick_ns: Their tick period.
        initial_state: Their initial state; defaults to each host kind's.

    Raises:
        ScenarioError: If a host kind refuses a peer. The error lists every mistake in the first such peer.

    Example:
        >>> kinds = {"server": (SERVER, {}), "alice": (CLIENT, {})}
        >>> peers = sim.declare_peers(kinds, tick_ns=50 * MS)
        >>> [(peer.id, peer.kind) for peer in peers]
        [('server', 'kv:SERVER'), ('alice', 'kv:CLIENT')]
    """
    ids = tuple(peers)
    declared: list[PeerDecl] = []
    kinds_by_name: dict[str, Kind] = {}
    for index, (peer, (kind_or_name, raw_config)) in enumerate(peers.items()):
        kind = use_kind(kind_or_name)
        if kinds_by_name.setdefault(kind.kind_tag, kind) is not kind:
            rule = f"two host kinds have the name {kind.kind_tag!r}; give each a different name"
            raise ScenarioError([Problem(None, f"peers[{index}].kind", rule)])
        state = initial_state or kind.initial_state
        facts = PeerFacts(id=peer, initial_state=state, tick_period_ns=tick_ns, peer_ids=ids)
        config, errors = resolve_config(kind, with_session_options(kind.kind_tag, raw_config), facts)
        if errors:
            raise ScenarioError(Problem(None, f"peers[{index}].{field}", rule) for field, rule in errors)
        _require_toml(config, field=f"peers[{index}].kind_config")
        declared.append(PeerDecl(id=peer, kind=kind.kind_tag, initial_state=state, kind_config=config))
    return with_own_imports(declared)


def _require_toml(config: Mapping[str, Any], *, field: str) -> None:
    """Refuse a setting that a scenario file cannot hold. A host kind without a schema accepts any value."""
    for name, value in config.items():
        try:
            tomli_w.dumps({name: value})
        except (TypeError, ValueError):
            rule = f"a scenario file cannot hold {shown(value)}. Use strings, numbers, booleans, lists and dicts"
            raise ScenarioError([Problem(None, f"{field}.{name}", rule)]) from None
