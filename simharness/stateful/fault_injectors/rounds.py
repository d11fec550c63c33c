"""Faults in rounds. Each round waits for a message between servers, hits its ends, and replaces the cut (ruling M9).

Independent faults seldom hit the same peers at the same time, and a system recovers between them. Faults after events hit only a
peer that records events, and a voter or a leaseholder often records none.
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

_ROUNDS: Final = st.sampled_from((3, 4, 64, 64))
"""The time for faults divided by the shortest round. A long round outlasts a timeout, and a short one interrupts the recovery."""
_MAX_WAIT_NS: Final = 500 * NS_PER_MS
"""How long a round waits for its kind of message. Then it takes the latest message of any kind."""
_MIN_PEERS: Final = 3
_VALUES: Final = 5
"""How many values a part of the rounds has, if it changes. They repeat."""
_CHANGES: Final = st.sampled_from((False, False, False, True))
_INDEX: Final = st.sampled_from(range(POOL))
_BITS: Final = (POOL - 1).bit_length()


class Round(NamedTuple):
    """One round. Its peers are chosen when it begins: an index counts modulo the number of candidates."""

    rank: int
    """The index of the kind of its message, in the order from rare to frequent."""
    message: int
    """An index among such messages that arrive together."""
    at_hub: str | None
    """The kind of fault at the hub, which is one end of the message; see `_hub_first`."""
    at_spoke: str | None
    """The kind of fault at the other end."""
    cuts_hub: bool
    """Which end the cut separates from the other end, and from some more servers."""
    far: int
    """Has a bit for each of those servers."""
    has_bridge: bool
    """Whether the remaining servers reach both sides. Else they are on the side of that end."""
    has_client: bool
    """Whether one client is on that side too, so that it does not learn what the others decide."""
    cut_later_ms: int
    """A later cut lets the answers to the message through."""


class Schedule(NamedTuple):
    """The rounds of one example, which repeat, and the times that they share."""

    rounds: tuple[Round, ...]
    length_ms: int
    """The shortest time from a cut to the next round."""
    down_ms: int
    pause_ms: int


def has_rounds(allowed: Faults, scenario: Scenario) -> bool:
    """Tell whether these faults can come in rounds.

    A property that names events, or wants none, has chosen its own moments. Two peers have only one cut.
    """
    return (
        allowed.events == () and {Partition.kind, Heal.kind} <= set(allowed.kinds) and len(scenario.peers) >= _MIN_PEERS
    )


@st.composite
def schedules(draw: st.DrawFn, allowed: Faults, last_ns: int) -> Schedule:
    """Return the rounds of one example. Each part is the same in all rounds or changes: some bugs need one fault many times."""

    def changing(strategy: st.SearchStrategy[Any]) -> list[Any]:
        return [draw(strategy) for _ in range(_VALUES)]

    def part(strategy: st.SearchStrategy[Any]) -> list[Any]:
        return changing(strategy) if draw(_CHANGES) else [draw(strategy)] * _VALUES

    kinds = st.sampled_from((None, *[kind for kind in (Restart.kind, PeerPause.kind) if kind in allowed.kinds]))
    parts = {
        "rank": part(st.sampled_from((0, 0, 0, 1, 1, 1, 2, 3))),
        "message": changing(_INDEX),
        "at_hub": part(kinds),
        "at_spoke": part(kinds),
        "cuts_hub": part(st.sampled_from((True, True, False))),
        "far": part(_INDEX),
        "has_bridge": part(st.booleans()),
        "has_client": part(st.booleans()),
        "cut_later_ms": part(st.sampled_from((0, 30, 60, 100))),
    }
    length_ms = max(1, last_ns // draw(_ROUNDS) // NS_PER_MS)
    return Schedule(
        rounds=tuple(starmap(Round, zip(*[parts[field] for field in Round._fields], strict=True))),
        length_ms=length_ms,
        down_ms=min(changing(allowed.down_ms)),  # the peer is back while the others still count on its promises
        pause_ms=min(changing(allowed.duration_ms), key=lambda ms: abs(ms - length_ms)),
    )


class RoundsInjector(FaultInjector):
    """Injects rounds into a run while its time passes, so they also come while a rule waits for an answer.

    Args:
        schedule: The rounds.
        run: The run. It must have an observer.
        last_ns: No fault begins at this time or later.
        fallback: The injector for a run in which no round begins.
    """

    def __init__(self, schedule: Schedule, run: Simulation, last_ns: int, fallback: FaultInjector) -> None:
        assert run.delays is not None
        super().__init__(run)
        self._schedule, self._last_ns, self._deliveries = schedule, last_ns, run.delays.deliveries
        self._fallback = fallback
        self._rounds = cycle(schedule.rounds)
        self._round = next(self._rounds)
        self._waits_from_ns = min(schedule.length_ms, last_ns // 8 // NS_PER_MS) * NS_PER_MS
        self._awaited: str | None = None
        self._seen = 0
        self._kinds: Counter[str] = Counter()
        self._recent: list[Delivery] = []
        """The messages between servers since the last round began, and the message of that round."""
        self.has_begun = False

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, and begin the rounds that are due."""
        run = self._run
        while run.now_ns < min(to_ns, self._last_ns):
            is_waiting = run.now_ns >= self._waits_from_ns
            next_ns = (max(run.now_ns, run.next_ns) // NS_PER_MS + 1) * NS_PER_MS  # round times read better in a file
            run.advance(min(to_ns, next_ns if is_waiting else self._waits_from_ns))
            servers = self._servers()
            arrived = [
                item for item in self._deliveries[self._seen :] if item.source in servers and item.target in servers
            ]
            self._seen = len(self._deliveries)
            self._recent += arrived
            if is_waiting and self._kinds and self._awaited is None:  # chosen once: each arrival changes the order
                kinds = sorted(self._kinds, key=lambda kind: (self._kinds[kind], kind))
                self._awaited = kinds[self._round.rank % len(kinds)]
            self._kinds.update(item.message_kind for item in arrived)
            if self._awaited is not None:
                awaited = [item for item in arrived if item.message_kind == self._awaited]
                if awaited or run.now_ns >= self._waits_from_ns + _MAX_WAIT_NS:
                    messages = awaited or self._recent[-1:]
                    self._begin(messages[self._round.message % len(messages)], servers)
        run.advance(max(run.now_ns, to_ns))

    def or_fallback(self) -> FaultInjector:
        """Give up after half of the time without a round: no two servers talk to each other."""
        return self._fallback if self._run.now_ns >= self._last_ns // 2 and not self.has_begun else self

    def _servers(self) -> tuple[str, ...]:
        """Return the peers that are no clients; all peers if that leaves no link."""
        peers, clients = self._run.fault_state.peers, self._run.clients
        return tuple([peer for peer in peers if peer not in clients]) if len(peers) - len(clients) > 1 else peers

    def _begin(self, message: Delivery, servers: Sequence[str]) -> None:
        run, state, schedule, this = self._run, self._run.fault_state, self._schedule, self._round
        ends = _hub_first(message, self._recent)
        centre = next((end for end in (ends if this.cuts_hub else ends[::-1]) if end in state.exposed), None)
        cut_ns = run.now_ns + this.cut_later_ms * NS_PER_MS
        if centre is None or cut_ns >= self._last_ns or message.source == message.target:
            return
        length_ms = schedule.length_ms
        for peer, kind in zip(ends, (this.at_hub, this.at_spoke), strict=True):
            if kind == Restart.kind and state.takes(kind, peer):
                run.inject(Restart(at_ns=run.now_ns, peers=(peer,), down_ns=schedule.down_ms * NS_PER_MS))
            elif kind == PeerPause.kind and state.takes(kind, peer):
                run.inject(PeerPause(at_ns=run.now_ns, peer=peer, duration_ns=schedule.pause_ms * NS_PER_MS))
                length_ms = max(
                    length_ms, schedule.pause_ms + schedule.length_ms // 2
                )  # the peer wakes up behind the cut
        if self.has_begun:
            run.inject(Heal(at_ns=cut_ns))
        run.inject(_cut(this, cut_ns, centre, ends[ends[0] == centre], servers, state.exposed))
        self.has_begun, self._round, self._recent = True, next(self._rounds), [message]
        self._awaited, self._waits_from_ns = None, cut_ns + length_ms * NS_PER_MS


def _hub_first(message: Delivery, recent: Sequence[Delivery]) -> tuple[str, str]:
    """Return the ends of a message, first the hub, which is often a leader, a candidate or a master.

    The hub has more links that carry this kind of message. If both have as many, it is the sender, unless that only answers.
    """
    ends = message.source, message.target
    links = dict.fromkeys(item[:2] for item in recent if item.message_kind == message.message_kind)
    source, target = (sum(end in link for link in links) for end in ends)
    if source == target:
        before = next((item for item in reversed(recent) if item[:2] == ends[::-1]), None)
        is_answer = before is not None and before.at_ns == message.sent_at_ns
        return ends[::-1] if is_answer else ends
    return ends if source > target else ends[::-1]


def _cut(
    this: Round, at_ns: int, centre: str, opposite: str, servers: Sequence[str], exposed: Sequence[str]
) -> Partition:
    """Return the cut of a round. Faults may hit all peers of its first side."""
    others = [peer for peer in servers if peer not in (centre, opposite)]
    far = [opposite, *[peer for index, peer in enumerate(others) if this.far >> index % _BITS & 1]]
    near = [] if this.has_bridge else [peer for peer in others if peer not in far and peer in exposed]
    clients = [peer for peer in exposed if peer not in servers and peer != centre]
    if this.has_client and clients:
        near.append(clients[this.message % len(clients)])
    return Partition(at_ns=at_ns, peers_a=(centre, *near), peers_b=tuple(far))
