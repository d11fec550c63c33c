"""Inject faults in rounds, each aimed at two servers that have just exchanged a message.

Independent faults rarely hit the same peers at the same time, and the system recovers between them.
Event-triggered faults need a peer that records events, which a voter or a leaseholder often does
not. Rounds cover both gaps. Each round:

1. waits for a message of a certain kind between two servers;
2. may restart or pause the sender and the receiver;
3. replaces the previous round's partition (the *cut*) with one that separates the two.

Of these two servers, the *hub* is the one that looks like a leader, and the other is the *spoke*.
`Policy` draws a `Schedule` at the start of an example, and `RoundsInjector` carries it out.

In Raft, for example, a round may wait for `b` to vote for `a`, restart the voter `b` (the spoke),
and cut the new leader `a` (the hub) off from `b` and `c`. If `b` has forgotten its vote, `c` can
now become a second leader.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import cycle, starmap
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st

from simharness.search.draws.numbers import POOL
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.faults.effects import Delivery
from simharness.simulator.scenario.mutations import Heal, Partition, PeerPause, Restart
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS

_LENGTH_DIVISORS: Final = st.sampled_from((3, 4, 64, 64))
"""A round's length is the time available for faults, divided by one of these numbers.

Long rounds outlast timeouts, whereas short rounds interrupt recovery.
"""
_MAX_WAIT_NS: Final = 500 * NS_PER_MS
"""How long a round waits for its kind of message. Then it takes the latest message of any kind."""
_FIRST_WAIT_DIVISOR: Final = 8
"""The first round starts to wait within the first eighth of the time available for faults."""
_MIN_PEERS: Final = 3
_ROUNDS_PER_CYCLE: Final = 5
"""A schedule has this many rounds, and then starts over."""
_VARIES: Final = st.sampled_from((False, False, False, True))
"""Whether a parameter differs between rounds. In these strategies, repeated values are more likely."""
_INDEX: Final = st.sampled_from(range(POOL))
"""An index into a list whose length is not known yet, or a mask of `_INDEX_BITS` bits."""
_INDEX_BITS: Final = (POOL - 1).bit_length()


class Round(NamedTuple):
    """The drawn parameters of one round.

    The messages and peers are only known when the round begins, so each index is taken modulo the
    number of candidates.
    """

    rank: int
    """Which message kind to wait for, as an index into the kinds seen so far, rarest first."""
    message: int
    """Which message to use if several arrive together. It also selects the client for `has_client`."""
    at_hub: str | None
    """The fault kind that hits the hub, if any."""
    at_spoke: str | None
    """The fault kind that hits the spoke, if any."""
    cuts_hub: bool
    """Whether to isolate the hub rather than the spoke. The isolated server's side is the *near* side."""
    far: int
    """A bit mask that selects which other servers join the far side of the cut."""
    has_bridge: bool
    """Whether the remaining servers can reach both sides. Otherwise they join the near side."""
    has_client: bool
    """Whether a client joins the near side, so that it does not learn what the far side decides."""
    cut_later_ms: int
    """The delay between the message and the cut, which lets replies through."""


class Schedule(NamedTuple):
    """The rounds of one example, which repeat, and the times that they share."""

    rounds: tuple[Round, ...]
    length_ms: int
    """The shortest time from a cut to the next round."""
    down_ms: int
    """How long a restarted server stays down."""
    pause_ms: int


def has_rounds(allowed: Faults, scenario: Scenario) -> bool:
    """Return whether a property's faults can be injected in rounds.

    A property that names its trigger events, or disables them, has chosen its own timing. With only
    two peers, every round would have the same cut.
    """
    return (
        allowed.events == () and {Partition.kind, Heal.kind} <= set(allowed.kinds) and len(scenario.peers) >= _MIN_PEERS
    )


@st.composite
def schedules(draw: st.DrawFn, allowed: Faults, last_ns: int) -> Schedule:
    """Draw the schedule of one example.

    Most parameters are the same in all rounds, because some bugs need the same fault many times.
    """

    def draw_several(strategy: st.SearchStrategy[Any]) -> list[Any]:
        return [draw(strategy) for _ in range(_ROUNDS_PER_CYCLE)]

    def draw_per_round(strategy: st.SearchStrategy[Any]) -> list[Any]:
        return draw_several(strategy) if draw(_VARIES) else [draw(strategy)] * _ROUNDS_PER_CYCLE

    kinds = st.sampled_from((None, *[kind for kind in (Restart.kind, PeerPause.kind) if kind in allowed.kinds]))
    values_by_field = {
        "rank": draw_per_round(st.sampled_from((0, 0, 0, 1, 1, 1, 2, 3))),
        "message": draw_several(_INDEX),
        "at_hub": draw_per_round(kinds),
        "at_spoke": draw_per_round(kinds),
        "cuts_hub": draw_per_round(st.sampled_from((True, True, False))),
        "far": draw_per_round(_INDEX),
        "has_bridge": draw_per_round(st.booleans()),
        "has_client": draw_per_round(st.booleans()),
        "cut_later_ms": draw_per_round(st.sampled_from((0, 30, 60, 100))),
    }
    length_ms = max(1, last_ns // draw(_LENGTH_DIVISORS) // NS_PER_MS)
    return Schedule(
        rounds=tuple(starmap(Round, zip(*[values_by_field[field] for field in Round._fields], strict=True))),
        length_ms=length_ms,
        # Keep it short, so that the server is back while the others still rely on its promises.
        down_ms=min(draw_several(allowed.down_ms)),
        pause_ms=min(draw_several(allowed.duration_ms), key=lambda ms: abs(ms - length_ms)),
    )


class _Traffic:
    """Follows the messages between servers. The run's observer keeps appending to `deliveries`."""

    def __init__(self, deliveries: Sequence[Delivery]) -> None:
        self._deliveries = deliveries
        self._deliveries_read = 0
        self._counts_by_kind: Counter[str] = Counter()
        self.recent: list[Delivery] = []
        """The message that began the latest round, and all later ones. It never becomes empty again."""

    def read_arrivals(self, servers: Sequence[str]) -> list[Delivery]:
        """Record and return the messages between `servers` since the previous call."""
        unread = self._deliveries[self._deliveries_read :]
        self._deliveries_read = len(self._deliveries)
        arrived = [delivery for delivery in unread if delivery.source in servers and delivery.target in servers]
        self.recent += arrived
        self._counts_by_kind.update(delivery.message_kind for delivery in arrived)
        return arrived

    def kind_at_rank(self, rank: int) -> str | None:
        """Return a message kind, where rank 0 is the rarest so far. Return None before the first message."""
        if not self._counts_by_kind:
            return None
        rarest_first = sorted(self._counts_by_kind, key=lambda kind: (self._counts_by_kind[kind], kind))
        return rarest_first[rank % len(rarest_first)]

    def begin_round(self, message: Delivery) -> None:
        """Forget the traffic under the previous cut, apart from the message that begins the new round."""
        self.recent = [message]


class RoundsInjector(FaultInjector):
    """Injects rounds whenever time advances, even while a rule is waiting for an answer.

    The injector cycles through three states. It is idle until `_waits_from_ns`. Then it chooses
    `_awaited_kind`, as soon as it has seen any message. Finally it waits for a message of that
    kind, begins the round, and is idle again.

    Args:
        schedule: The rounds.
        run: The run. It must have an observer.
        last_ns: No fault begins at this time or later.
        fallback: The injector for a run in which no round begins.
    """

    def __init__(self, schedule: Schedule, run: Simulation, last_ns: int, fallback: FaultInjector) -> None:
        assert run.delays is not None
        super().__init__(run)
        self._schedule = schedule
        self._last_ns = last_ns
        self._traffic = _Traffic(run.delays.deliveries)
        self._fallback = fallback
        self._rounds = cycle(schedule.rounds)
        self._round = next(self._rounds)
        """The round that begins next."""
        self._waits_from_ns = min(schedule.length_ms, last_ns // _FIRST_WAIT_DIVISOR // NS_PER_MS) * NS_PER_MS
        self._awaited_kind: str | None = None
        self._has_begun = False

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, and begin the rounds that are due."""
        run = self._run
        while run.now_ns < min(to_ns, self._last_ns):
            if run.now_ns < self._waits_from_ns:
                stop_ns = self._waits_from_ns
            else:
                # Stop just after the engine's next entry. Whole milliseconds read better in a file.
                stop_ns = (max(run.now_ns, run.next_ns) // NS_PER_MS + 1) * NS_PER_MS
                if self._awaited_kind is None:
                    # Choose only once per round, because every arrival can change the ranking.
                    self._awaited_kind = self._traffic.kind_at_rank(self._round.rank)
            run.advance(min(to_ns, stop_ns))

            servers = self._servers()
            message = self._choose_trigger(self._traffic.read_arrivals(servers))
            if message is not None:
                self._try_to_begin_round(message, servers)
        run.advance(max(run.now_ns, to_ns))

    def _choose_trigger(self, arrived: Sequence[Delivery]) -> Delivery | None:
        """Return the message with which the next round begins, or None if the round is not due yet."""
        if self._awaited_kind is None:
            return None
        awaited = [delivery for delivery in arrived if delivery.message_kind == self._awaited_kind]
        if awaited:
            return awaited[self._round.message % len(awaited)]
        if self._run.now_ns >= self._waits_from_ns + _MAX_WAIT_NS:
            return self._traffic.recent[-1]
        return None

    def or_fallback(self) -> FaultInjector:
        """Fall back if no round has begun by half-time, as when servers never talk to each other."""
        return self._fallback if self._run.now_ns >= self._last_ns // 2 and not self._has_begun else self

    def _servers(self) -> tuple[str, ...]:
        """Return the peers that are not clients, or all peers if that would leave fewer than two."""
        peers = self._run.fault_state.peers
        clients = self._run.clients
        return tuple([peer for peer in peers if peer not in clients]) if len(peers) - len(clients) > 1 else peers

    def _try_to_begin_round(self, message: Delivery, servers: Sequence[str]) -> None:
        """Inject the next round's faults, unless it is too late or the message allows no cut."""
        run = self._run
        exposed = run.fault_state.exposed  # the peers that faults may hit
        hub, spoke = _hub_first(message, self._traffic.recent)
        by_preference = (hub, spoke) if self._round.cuts_hub else (spoke, hub)
        isolated = next((peer for peer in by_preference if peer in exposed), None)
        cut_ns = run.now_ns + self._round.cut_later_ms * NS_PER_MS
        if isolated is None or cut_ns >= self._last_ns or hub == spoke:
            return

        length_ms = self._inject_peer_faults(hub, spoke)
        if self._has_begun:
            run.inject(Heal(at_ns=cut_ns))
        opposite = spoke if isolated == hub else hub
        run.inject(_build_cut(self._round, cut_ns, isolated, opposite, servers, exposed))

        self._has_begun = True
        self._round = next(self._rounds)
        self._traffic.begin_round(message)
        self._awaited_kind = None
        self._waits_from_ns = cut_ns + length_ms * NS_PER_MS

    def _inject_peer_faults(self, hub: str, spoke: str) -> int:
        """Inject the round's restarts and pauses, and return how many milliseconds it must last."""
        run = self._run
        schedule = self._schedule
        length_ms = schedule.length_ms
        for peer, kind in ((hub, self._round.at_hub), (spoke, self._round.at_spoke)):
            if kind == Restart.kind and run.fault_state.takes(kind, peer):
                run.inject(Restart(at_ns=run.now_ns, peers=(peer,), down_ns=schedule.down_ms * NS_PER_MS))
            elif kind == PeerPause.kind and run.fault_state.takes(kind, peer):
                run.inject(PeerPause(at_ns=run.now_ns, peer=peer, duration_ns=schedule.pause_ms * NS_PER_MS))
                # The peer should wake up while the cut is still in place.
                length_ms = max(length_ms, schedule.pause_ms + schedule.length_ms // 2)
        return length_ms


def _hub_first(message: Delivery, recent: Sequence[Delivery]) -> tuple[str, str]:
    """Return a message's sender and receiver in the order (hub, spoke).

    The hub has more links that recently carried this kind of message. In a tie, the hub is the
    sender, unless the message is an immediate reply.
    """
    forward = (message.source, message.target)
    backward = (message.target, message.source)
    links = dict.fromkeys(
        (other.source, other.target) for other in recent if other.message_kind == message.message_kind
    )
    sender_links = sum(message.source in link for link in links)
    receiver_links = sum(message.target in link for link in links)
    if sender_links != receiver_links:
        return forward if sender_links > receiver_links else backward

    request = next((other for other in reversed(recent) if (other.source, other.target) == backward), None)
    is_reply = request is not None and request.at_ns == message.sent_at_ns
    return backward if is_reply else forward


def _build_cut(
    round_: Round, at_ns: int, isolated: str, opposite: str, servers: Sequence[str], exposed: Sequence[str]
) -> Partition:
    """Return a round's partition. Its near side has only `exposed` peers, which faults may hit."""
    others = [peer for peer in servers if peer not in (isolated, opposite)]
    near = [isolated]
    far = [opposite]
    for index, peer in enumerate(others):
        peer_bit = 1 << (index % _INDEX_BITS)
        if round_.far & peer_bit:
            far.append(peer)
        elif peer in exposed and not round_.has_bridge:
            near.append(peer)
        # A peer on neither side can still reach both.
    clients = [peer for peer in exposed if peer not in servers and peer != isolated]
    if round_.has_client and clients:
        near.append(clients[round_.message % len(clients)])
    return Partition(at_ns=at_ns, peers_a=tuple(near), peers_b=tuple(far))
