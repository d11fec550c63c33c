"""Which faults cause each outcome at a site, and where they are aimed (ruling SV7)."""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from simharness.model.fault_names import (
    CONNECTION_DROP,
    CONNECTION_RESET,
    LATENCY_SPIKE,
    ONE_WAY_CUT,
    PARTITION,
    PEER_PAUSE,
    PROCESS_EXIT,
    PROCESS_SIGNAL,
    RESTART,
    STALL,
)
from simharness.model.interactions import Effect, Interaction
from simharness.model.service_test import VisitedLine
from simharness.search.site_list import Outcome, Pair, Rank


class End(Enum):
    """The end of a message that a fault is aimed at. A process that changes a file counts as a sender."""

    SENDER = auto()
    RECEIVER = auto()


class Way(NamedTuple):
    """One way to cause an outcome: a fault that begins while a message is in flight, or at a change of a file."""

    type: str
    """The type of the interaction that the fault follows."""
    kind: str
    end: End
    loses_message: bool = False
    """Whether the sender dies before the message leaves; see `ProcessExit.loses_request`."""

    def target(self, visit: Interaction) -> str:
        """Return the peer that the fault is aimed at."""
        return visit.peer if self.end is End.SENDER else visit.other_peer


_SENDER, _RECEIVER = End.SENDER, End.RECEIVER
AT_LINE: Final = Way("line", STALL, _SENDER)
_WAYS: Final[Mapping[Outcome, tuple[Way, ...]]] = {
    Outcome.REPLY_LOST: (
        Way("reply", CONNECTION_RESET, _RECEIVER),
        Way("reply", PARTITION, _SENDER),
        Way("reply", CONNECTION_DROP, _RECEIVER),
        Way("reply", ONE_WAY_CUT, _SENDER),
    ),
    Outcome.DIES_AFTER: (
        Way("reply", PROCESS_EXIT, _RECEIVER),
        Way("reply", RESTART, _RECEIVER),
        Way("reply", PROCESS_SIGNAL, _RECEIVER),
        Way("changed", PROCESS_EXIT, _SENDER),
        Way("changed", RESTART, _SENDER),
    ),
    Outcome.DIES_BEFORE: (
        Way("request", PROCESS_EXIT, _SENDER, loses_message=True),
        Way("request", RESTART, _SENDER, loses_message=True),
        Way("change", PROCESS_EXIT, _SENDER),
        Way("change", RESTART, _SENDER),
    ),
    Outcome.HELD_BRIEFLY: (
        # TCP sends the request again. Only its connection waits, so other requests of the same process overtake it.
        Way("request", CONNECTION_DROP, _RECEIVER),
        Way("reply", PEER_PAUSE, _RECEIVER),
        Way("request", LATENCY_SPIKE, _RECEIVER),
    ),
    Outcome.REQUEST_LOST: (
        Way("request", CONNECTION_RESET, _RECEIVER),
        Way("request", PARTITION, _SENDER),
        Way("request", ONE_WAY_CUT, _SENDER),
        Way("connect", PARTITION, _SENDER),
        Way("connect", ONE_WAY_CUT, _SENDER),
    ),
    Outcome.HELD_LONG: (
        Way("request", PEER_PAUSE, _RECEIVER),
        Way("request", CONNECTION_DROP, _RECEIVER),
        Way("request", PARTITION, _SENDER),
    ),
    Outcome.CALLER_PAUSED: (Way("reply", PEER_PAUSE, _RECEIVER),),
    Outcome.OTHER_EXITS: (
        Way("request", PROCESS_EXIT, _RECEIVER),
        Way("reply", PROCESS_EXIT, _SENDER),
        Way("connect", PROCESS_EXIT, _RECEIVER),
        Way("request", PROCESS_SIGNAL, _RECEIVER),
    ),
    # The reply still arrives. So the caller relies on a write that may be lost, and no reset tells it of the restart.
    Outcome.OTHER_LOSES_POWER: (Way("reply", RESTART, _SENDER), Way("request", RESTART, _RECEIVER)),
    Outcome.STALLS: (AT_LINE,),
}
"""The first way that a block allows is tried first. The others follow when the pair has its next turns."""
WAYS: Final = tuple([(outcome, way) for outcome, ways in _WAYS.items() for way in ways])

_ONLY_AT_WRITES: Final = (Outcome.DIES_BEFORE, Outcome.REQUEST_LOST)
"""A read has no effect. So these do to its caller what a death after it does, or the loss of its reply."""
_NOT_AT_HANDSHAKES: Final = (*_ONLY_AT_WRITES, Outcome.DIES_AFTER, Outcome.HELD_BRIEFLY, Outcome.CALLER_PAUSED)
"""A handshake runs no code of the user, so the next request of the caller has the same races."""
_OF_CONNECTIONS: Final = (CONNECTION_RESET, CONNECTION_DROP)
_OF_THE_NETWORK: Final = (*_OF_CONNECTIONS, PARTITION, ONE_WAY_CUT, LATENCY_SPIKE)


def rank_of(visit: Interaction) -> Rank:
    """Return the rank of the site of an interaction."""
    if visit.effect.can_write:
        return Rank.WRITE
    return Rank.HANDSHAKE if visit.effect is Effect.ROUTINE else Rank.READ


def rank_of_line(line: VisitedLine) -> Rank:
    """Return the rank of a line at which a test can stall."""
    if not line.is_concurrent:
        return Rank.LONE_LINE
    return Rank.OWN_LINE if line.is_own else Rank.LIBRARY_LINE


def ways_at(visit: Interaction, kinds: Collection[str], exposed: Collection[str]) -> list[tuple[Pair, Way]]:
    """Return all that can go wrong at an interaction, in a block that allows these kinds of faults at these peers."""
    site = visit.site.listed
    left_out = {Rank.WRITE: (), Rank.READ: _ONLY_AT_WRITES, Rank.HANDSHAKE: _NOT_AT_HANDSHAKES}[rank_of(visit)]

    def is_possible(way: Way) -> bool:
        ends = (visit.peer, visit.other_peer) if way.kind in _OF_THE_NETWORK else (way.target(visit),)
        needs_tcp = way.loses_message or way.kind in _OF_CONNECTIONS
        return (
            way.kind in kinds
            and any(peer in exposed for peer in ends)
            and (visit.tcp_port is not None or not needs_tcp)
        )

    return [
        (Pair(site, outcome), way)
        for outcome, way in WAYS
        if way.type == visit.site.type and (way.type == "connect" or outcome not in left_out) and is_possible(way)
    ]
