"""Turn a step of a plan into faults with named peers.

`peers_in_role` answers whom a step hits, and `faults_of_step` how. A *server* is a peer that is not a
client, and a *member* is a server that faults may hit. Network faults usually spare the links to
clients: an isolated leader can serve stale data only if clients still reach it.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws
from simharness.search.faults.state import FaultState
from simharness.search.faults.strategies import faults_of_kind
from simharness.search.nemesis.plans import Role, Step, Window
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.faults.network import Cut, RelayBuffer
from simharness.simulator.scenario.faults.peers import ProcessExit, Restart
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import LinkMutation, Mutation, PeerMutation
from simharness.support.units import NS_PER_MS


class Situation(NamedTuple):
    """Who has which role at the moment at which a step is resolved."""

    servers: tuple[str, ...]
    leader: str | None
    previous: tuple[str, ...]
    """The target of the previous step."""
    actor: str | None
    receiver: str | None
    """As in `Role`. None if the cue has no such peer."""
    shard: tuple[str, ...] = ()
    """In a sharded system, the members of the leader's group."""
    expendable: tuple[str, ...] = ()
    hit: tuple[str, ...] = ()
    """The targets of the incident's earlier steps."""
    parents: tuple[str, ...] = ()
    """As in `Subject`."""


class _Reach(Enum):
    """The peers from which a network fault separates its target."""

    SERVERS = auto()
    """All other servers. This isolates one member, or splits a group off."""
    ONE_SERVER = auto()
    """One other server, so that the rest can still reach both sides."""
    EVERYONE = auto()
    """Clients too."""


_REACHES: Final = (*(_Reach.SERVERS,) * 5, _Reach.ONE_SERVER, _Reach.ONE_SERVER, _Reach.EVERYONE)
_REACHES_IN_SHARD: Final = (*_REACHES, *(_Reach.ONE_SERVER,) * 4)
"""The members of a shard also hear of each other through the other shards, so single links matter more."""


def peers_in_role(role: Role, situation: Situation, state: FaultState, draws: Draws) -> tuple[str, ...]:
    """Return the peers that have a role and that faults may hit. If there is none, return the nearest substitute."""
    members = [peer for peer in situation.servers if peer in state.exposed] or list(state.exposed)
    followers = draws.shuffled([peer for peer in members if peer != situation.leader])
    followers.sort(key=lambda peer: peer not in situation.shard)
    leader = [peer for peer in members if peer == situation.leader]
    ends_of_cue = [peer for peer in (situation.actor, situation.receiver) if peer in state.exposed]
    others = [peer for peer in (*followers, *leader) if peer != situation.actor]
    either_side = draws.pick(([*leader, *followers], [*followers, *leader]))
    peers_by_role: dict[Role, Sequence[str | None]] = {
        Role.ANY_PEER: [draws.pick(state.exposed)],
        Role.LEADER: leader,
        Role.FOLLOWER: followers[:1],
        Role.MINORITY: either_side[: (len(members) - 1) // 2],
        Role.MAJORITY: either_side[: len(members) // 2 + 1],
        Role.ALL: members,
        Role.PREVIOUS: situation.previous,
        Role.OTHER: sorted(either_side, key=lambda peer: (peer in situation.hit, peer not in situation.shard))[:1],
        Role.EXPENDABLE: situation.expendable,
        Role.ACTOR: ends_of_cue[:1],
        Role.RECEIVER: [peer for peer in ends_of_cue if peer == situation.receiver] or others[:1],
    }
    chosen = peers_by_role[role] or leader or ends_of_cue[:1] or followers[:1]
    return tuple([peer for peer in state.exposed if peer in chosen])


def faults_of_step(
    step: Step, target: tuple[str, ...], at_ns: int, situation: Situation, window: Window, draws: Draws
) -> list[Mutation]:
    """Return the faults of a step, without their repairs. There are none if its kind is impossible at its target."""
    state = window.state
    if not fault_class(step.kind).is_possible(state):
        return []
    duration_ns = step.duration_ms * NS_PER_MS
    allowed = window.allowed.limited_to(step.max_delay_ms) if step.max_delay_ms else window.allowed
    fault = draws(faults_of_kind(step.kind, allowed, state, at_ns)).with_duration(duration_ns)

    if isinstance(fault, Cut):
        return _aim_cut(fault, target, situation, state, draws)
    if isinstance(fault, RelayBuffer):
        # Each link gets its own delay, so that messages which were sent together arrive far apart.
        links = _links_around(target, situation, state, draws)
        return [replace(fault, links=(link,), floor_ns=draws(window.allowed.floor_ms) * NS_PER_MS) for link in links]
    if isinstance(fault, LinkMutation):
        links = _links_around(target, situation, state, draws)
        return [replace(fault, links=links)] if links else []

    peers = [peer for peer in target if state.takes(step.kind, peer)]
    if isinstance(fault, Restart):
        return [replace(fault, peers=(peer,), down_ns=duration_ns, gap_ns=0) for peer in peers]
    parents = [peer for peer in peers if peer in situation.parents]
    if isinstance(fault, ProcessExit) and window.failover_ms and parents and draws.pick((False, True)):
        # The short list of a workload seldom reaches this variant.
        return [replace(fault, peer=peer, only_child=True) for peer in parents]
    if isinstance(fault, PeerMutation):
        return list(fault.at_peers({peer: _other_end(peer, situation) for peer in peers}))
    return [fault]  # it hits a relay or a kind of message, which have no roles


def action_of_step(step: Step, target: Sequence[str], at_ns: int, window: Window, draws: Draws) -> Mutation:
    """Return the action of a step, at one of its targets if that is a member."""
    peer = draws.pick([peer for peer in target if peer in window.operated] or window.operated)
    return replace(window.actions[step.action].with_duration(step.duration_ms * NS_PER_MS), at_ns=at_ns, peer=peer)


def _other_end(peer: str, situation: Situation) -> str | None:
    """Return the other end of the message that gave the cue, if `peer` is one of its ends."""
    if peer == situation.actor:
        return situation.receiver
    return situation.actor if peer == situation.receiver else None


def _far_side(near: Sequence[str], situation: Situation, state: FaultState, draws: Draws) -> tuple[str, ...]:
    """Draw the peers from which a network fault separates `near`."""
    everyone = tuple([peer for peer in state.peers if peer not in near])
    servers = tuple([peer for peer in everyone if peer in situation.servers])
    reach = draws.pick(_REACHES_IN_SHARD if situation.shard else _REACHES)
    if reach is _Reach.EVERYONE or not servers:
        return everyone
    if reach is _Reach.SERVERS:
        return servers
    ends_of_cue = [peer for peer in (situation.actor, situation.receiver) if peer in servers]
    return (draws.pick(ends_of_cue or [peer for peer in servers if peer in situation.shard] or servers),)


def _aim_cut(cut: Cut, near: tuple[str, ...], situation: Situation, state: FaultState, draws: Draws) -> list[Mutation]:
    if len(near) == len(state.peers):
        near = near[:-1]
    far = _far_side(near, situation, state, draws)
    clients = [peer for peer in state.exposed if peer not in (*situation.servers, *near, *far)]
    confines_client = bool(clients) and draws(st.booleans())
    if confines_client:
        near = (*near, draws.pick(clients))  # this client does not learn what the far side decides
    # The first side of a cut may have only peers that faults may hit.
    can_reverse = not cut.is_two_way and all(peer in state.exposed for peer in far)
    if can_reverse and draws(st.booleans()):
        near, far = far, near
    return [replace(cut, peers_a=near, peers_b=far)]


def _links_around(near: tuple[str, ...], situation: Situation, state: FaultState, draws: Draws) -> tuple[LinkRef, ...]:
    """Draw the links that leave `near`, those that lead to it, or both."""
    far = _far_side(near, situation, state, draws) or near  # if all peers are hit, the links between them
    outward = [LinkRef(source=peer, target=other) for peer in near for other in state.targets_of(peer) if other in far]
    inward = [LinkRef(source=other, target=peer) for peer in near for other in state.sources_of(peer) if other in far]
    return tuple(dict.fromkeys(draws.pick((outward, inward, outward + inward))))
