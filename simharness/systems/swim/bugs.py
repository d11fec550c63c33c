"""Planted bugs for SWIM, which show that the properties can find real mistakes.

Some bugs come from the deployed production version, and the others were invented for tests. Each
class here and in `state_bugs.py` overrides a few methods of `SwimNode` or one of its components
(`node.Parts`), so the correct code needs no bug switches. `SwimHost` calls `node_class` to mix the
enabled bugs into one node class.

To add a bug, name it in `config.Bug`, write its class, and list it in `_BUG_CLASSES` and in
`planted_bugs.py`. The first sentence of the class's docstring is shown to users.
"""

import hashlib
from collections.abc import Collection, Mapping
from functools import lru_cache
from itertools import count
from typing import Any, Final, TypeVar, cast

from simharness.systems.swim.config import Bug
from simharness.systems.swim.diagnostics import DiagnosticEvent
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.indirect_probes import IndirectProbe, IndirectProbes
from simharness.systems.swim.members import MemberList, MemberState
from simharness.systems.swim.messages import Ack, Message, Ping, PingReq, Record
from simharness.systems.swim.node import Parts, SwimNode
from simharness.systems.swim.outbox import Outbox, Outgoing
from simharness.systems.swim.probe import LAST_CALLS, NEVER, Action, Phase, ProbeCycle, SendPing, Suspicion
from simharness.systems.swim.state_bugs import (
    CombinedPiggyback,
    DeathWritesTombstones,
    FalseDeathErasesNames,
    JoinsOnly,
    NameDiesWithOneOwner,
    NamesDelayProbes,
    NamesSentAgain,
    OldMetadataWins,
    SeedsForgotten,
    StateNeverCompared,
)
from simharness.systems.swim.unverified_suspicions import UnverifiedSuspicions

_BUILT: Final = count()
"""Salt of `UnorderedMembers`. It is the only process-wide state of the package."""

_FIXED_TABLE_SIZE: Final = 16

_Part = TypeVar("_Part")


# --- the member list --------------------------------------------------------------------------------------------------


class RefuteStaleClaim(MemberList):
    """A node also refutes claims about an older incarnation of itself."""

    __slots__ = ()

    def refute(self, claim: int) -> bool:
        """Treat an old claim as one about the current incarnation."""
        return super().refute(max(claim, self.self_incarnation))


class OneStepRefute(MemberList):
    """A refutation raises the own incarnation by one, even if the claim is higher.

    After a restart, many rounds are then necessary.
    """

    __slots__ = ()

    def refute(self, claim: int) -> bool:
        """Treat a higher claim as one about the current incarnation."""
        return super().refute(min(claim, self.self_incarnation))


class UnorderedMembers(MemberList):
    """The order of the members differs for each new node, as in a hash map."""

    __slots__ = ()

    def __init__(self, self_id: NodeId, *, incarnation: int = 0) -> None:
        super().__init__(self_id, incarnation=incarnation)
        salt = next(_BUILT).to_bytes(8, "big")
        self._key = lambda node: hashlib.sha256(salt + node).digest()


# --- outgoing messages ------------------------------------------------------------------------------------------------


class FailedSendSpendsGossip(Outbox):
    """An update counts as sent although the message could not be sent."""

    __slots__ = ()

    def send_failed(self, to: NodeId) -> None:
        """Forget the content of the message."""
        self._recent_updates.pop(to, None)

    def _wasted_on(self, to: NodeId) -> bool:
        del to
        return False


class GossipFillsQueue(Outbox):
    """A node sends all its gossip although a full queue refuses its messages, so the probes are lost too."""

    __slots__ = ()

    def congested(self) -> None:
        """Do nothing."""


class NoClaimsForDead(Outbox):
    """The receiver of a probe does not learn first that it is held Suspect or Dead. See `ReprobeSpreadsDeath`."""

    __slots__ = ()

    def _claims_against(self, to: NodeId, *, in_ping: bool) -> list[Record]:
        claim = self._unverified.claims.get(to) if in_ping else None
        return [] if claim is None else [claim]


# --- claims of others -------------------------------------------------------------------------------------------------


class HearsayOverEvidence(UnverifiedSuspicions):
    """A node believes a suspicion of others although the peer answers its probes."""

    __slots__ = ()

    def hold(self, claim: Record, tick: int) -> bool:
        """Hold nothing back."""
        del claim, tick
        return False


class DeathRumourBelieved(UnverifiedSuspicions):
    """A node believes a death that others report although the peer answers its probes."""

    __slots__ = ()

    def hold(self, claim: Record, tick: int) -> bool:
        """Hold no death back."""
        return claim.state is not MemberState.DEAD and super().hold(claim, tick)


class ClaimSurvivesAck(UnverifiedSuspicions):
    """An Ack does not end the suspicions that others have reported. They are believed when the next answer is late."""

    __slots__ = ()

    def acked(self, peer: NodeId, tick: int) -> None:
        """Record only the time."""
        self._acked[peer] = tick


# --- probes -----------------------------------------------------------------------------------------------------------


class DeadWithoutAsking(ProbeCycle):
    """A suspected peer is declared Dead without a last probe, and an answer does not end the suspicion."""

    __slots__ = ()

    def _record_answer(self, peer: NodeId) -> None:
        pass

    def _isolation_ticks(self, suspicion: Suspicion) -> int:
        del suspicion
        return 0

    def _begin_suspicion(self, peer: NodeId, incarnation: int) -> None:
        if peer not in self._suspicions:
            self._suspicions[peer] = Suspicion(self._tick, incarnation, self._tick, LAST_CALLS)

    def _pinged_anyway(self) -> Collection[NodeId]:
        return ()


class SignOfLifeIgnored(ProbeCycle):
    """A suspicion counts from a lost probe although the peer was heard later, so a short outage makes the peer Dead."""

    __slots__ = ()

    def heard_from(self, peer: NodeId, tick: int) -> None:
        """Do nothing."""


class NoBackoff(ProbeCycle):
    """A node keeps its timeouts although Acks come late, so its additional probes keep the overload going."""

    __slots__ = ()

    def _back_off_if_late(self, sender: NodeId, sequence: int) -> None:
        pass


class TimerSurvivesRefutation(ProbeCycle):
    """A refutation does not stop the timer of the suspicion, so the next suspicion ends early.

    It needs `DeadWithoutAsking` too: otherwise the peer answers before its old timer expires.
    """

    __slots__ = ()

    def member_changed(self, peer: NodeId, state: MemberState, incarnation: int) -> None:
        """Do nothing."""


class PauseRestartsSuspicions(ProbeCycle):
    """Each pause of a node restarts its suspicions, so a dead peer may never be declared Dead."""

    __slots__ = ()

    def excuse_pause(self, tick: int) -> None:
        """End the open probe, and start all timers again."""
        if self._phase is not Phase.IDLE:
            self._phase = Phase.IDLE
            self._interrupted_target = None
        for suspicion in self._suspicions.values():
            suspicion.started = tick
            suspicion.last_calls = 0


class TimerSurvivesPause(ProbeCycle):
    """The last question before a death is not repeated after a pause that may have lost its answer."""

    __slots__ = ()

    def _repeat_last_calls(self) -> None:
        pass


class TimerSurvivesAck(ProbeCycle):
    """A peer whose refutation did not fit into its Ack is declared Dead although it answered."""

    __slots__ = ()

    def _end_suspicion(self, peer: NodeId) -> None:
        pass


class OldProbeAccuses(ProbeCycle):
    """A failed probe accuses a peer that has refuted a claim since the probe began."""

    __slots__ = ()

    def _is_outdated(self, incarnation: int) -> bool:
        del incarnation
        return False


class DemandQueueStuck(ProbeCycle):
    """A probe that is requested while another one is open never starts."""

    __slots__ = ()

    def _start_demanded_probe(self, actions: list[Action]) -> bool:
        del actions
        return False


class ChangeRestartsRound(ProbeCycle):
    """A change in the number of members starts a new round of probes, so some are never probed.

    All nodes shuffle their rounds alike, so they notice a death late.
    """

    __slots__ = ("_index", "_order")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._order: list[NodeId] = []
        self._index = 0

    def _next_target(self) -> NodeId | None:
        alive = self._members.alive_members()
        if not alive:
            return None
        if len(self._order) != len(alive) or self._index >= len(self._order):
            self._order = self._shuffled(alive)
            self._index = 0
        self._index += 1
        return self._order[self._index - 1]

    def _shuffled(self, members: list[NodeId]) -> list[NodeId]:
        """Return the members in an order that depends only on the tick."""
        order = list(members)
        turn = self._tick * 31
        for i in range(len(order) - 1, 0, -1):
            j = (turn + i) % (i + 1)
            order[i], order[j] = order[j], order[i]
        return order


# --- the node ---------------------------------------------------------------------------------------------------------


class ReprobeSpreadsDeath(SwimNode):
    """Each probe of a dead peer spreads its death to all nodes again. This never ends."""

    def _perform(self, actions: list[Action], out: list[Outgoing | DiagnosticEvent]) -> None:
        for action in actions:
            member = self.members.get(action.to) if isinstance(action, SendPing) else None
            if isinstance(action, SendPing) and member is not None and member.state is not MemberState.ALIVE:
                accuser = self._accusations.of(action.to)[0]
                self._outbox.spread(action.to, member.state, member.incarnation, accuser)
            super()._perform([action], out)


class ProbeKeyShared(SwimNode):
    """An indirect probe reuses the number of the requester, so one Ack can complete two probes."""

    def _relayed_sequence(self, message: PingReq) -> int:
        return message.sequence


class FixedTable(IndirectProbes):
    """The table of indirect probes has a fixed size, so that under load some answers match no request."""

    __slots__ = ()

    def __init__(self, lifetime: int) -> None:
        del lifetime
        super().__init__(NEVER)

    def add(self, probe: IndirectProbe, tick: int, nack_at: int | None) -> None:
        """Drop the oldest probe if the table is full."""
        if len(self._open) == _FIXED_TABLE_SIZE:
            self._open.popleft()
        super().add(probe, tick, nack_at)


class RelayLeaksRequests(IndirectProbes):
    """A relay never drops an unanswered request, so its memory grows without limit."""

    __slots__ = ()

    def __init__(self, lifetime: int) -> None:
        del lifetime
        super().__init__(NEVER)


class AckDispatchedAsPing(SwimNode):
    """An Ack is handled as a Ping, so no probe is ever acknowledged.

    The original simulator guessed the type of a message from its JSON fields, and tried Ping first.
    """

    def handle(self, message: Message, now_ns: int) -> Any:
        """Replace the message."""
        if isinstance(message, Ack | PingReq):
            message = Ping(sender=message.sender, sequence=message.sequence, piggyback=message.piggyback)
        return super().handle(message, now_ns)


class OwnPauseCounted(SwimNode):
    """A node counts its own pause as silence of the others."""

    def _resume(self) -> None:
        pass


class RestartLeavesAgain(SwimNode):
    """A node that restarts after its leave time leaves again."""

    def _forget_past_leave(self, now_ns: int) -> None:
        pass


class RestartAsksNobody(SwimNode):
    """A restarted node does not ask the others for their current members."""

    def __init__(self, *, restarted: bool = False, **arguments: Any) -> None:
        del restarted
        super().__init__(**arguments)


# --- the choice -------------------------------------------------------------------------------------------------------

_BUG_CLASSES: Final[Mapping[Bug, tuple[type, ...]]] = {
    Bug.REFUTE_STALE_CLAIM: (RefuteStaleClaim,),
    Bug.ONE_STEP_REFUTE: (OneStepRefute,),
    Bug.HEARSAY_OVER_EVIDENCE: (HearsayOverEvidence,),
    Bug.DEATH_RUMOUR_BELIEVED: (DeathRumourBelieved,),
    Bug.CLAIM_SURVIVES_ACK: (ClaimSurvivesAck,),
    Bug.TIMER_SURVIVES_REFUTATION: (TimerSurvivesRefutation, DeadWithoutAsking, SignOfLifeIgnored),
    Bug.DEAD_WITHOUT_ASKING: (DeadWithoutAsking, SignOfLifeIgnored),
    Bug.SIGN_OF_LIFE_IGNORED: (SignOfLifeIgnored,),
    Bug.PAUSE_RESTARTS_SUSPICIONS: (PauseRestartsSuspicions,),
    Bug.TIMER_SURVIVES_PAUSE: (TimerSurvivesPause,),
    Bug.TIMER_SURVIVES_ACK: (TimerSurvivesAck,),
    Bug.OLD_PROBE_ACCUSES: (OldProbeAccuses,),
    Bug.DEMAND_QUEUE_STUCK: (DemandQueueStuck,),
    Bug.CHANGE_RESTARTS_ROUND: (ChangeRestartsRound,),
    Bug.FALSE_DEATH_ERASES_NAMES: (FalseDeathErasesNames, DeathWritesTombstones),
    Bug.PROBE_KEY_SHARED: (ProbeKeyShared, FixedTable),
    Bug.COMBINED_PIGGYBACK: (CombinedPiggyback, NamesSentAgain),
    Bug.ACK_DISPATCHED_AS_PING: (AckDispatchedAsPing,),
    Bug.UNORDERED_MEMBERS: (UnorderedMembers,),
    Bug.OWN_PAUSE_COUNTED: (OwnPauseCounted,),
    Bug.REPROBE_SPREADS_DEATH: (ReprobeSpreadsDeath, NoClaimsForDead),
    Bug.NAME_DIES_WITH_ONE_OWNER: (NameDiesWithOneOwner,),
    Bug.RESTART_LEAVES_AGAIN: (RestartLeavesAgain,),
    Bug.RESTART_ASKS_NOBODY: (RestartAsksNobody,),
    Bug.FAILED_SEND_SPENDS_GOSSIP: (FailedSendSpendsGossip,),
    Bug.STATE_NEVER_COMPARED: (StateNeverCompared, JoinsOnly),
    Bug.SEEDS_FORGOTTEN: (SeedsForgotten,),
    Bug.NAMES_SENT_AGAIN: (NamesSentAgain,),
    Bug.DEATH_WRITES_TOMBSTONES: (DeathWritesTombstones,),
    Bug.OLD_METADATA_WINS: (OldMetadataWins,),
    Bug.NAMES_DELAY_PROBES: (NamesDelayProbes,),
    Bug.NO_BACKOFF: (NoBackoff,),
    Bug.GOSSIP_FILLS_QUEUE: (GossipFillsQueue,),
    Bug.RELAY_LEAKS_REQUESTS: (RelayLeaksRequests,),
}
"""The classes that implement each bug. The first class supplies the description."""


def description(bug: Bug) -> str:
    """Return what a bug does wrong: the first sentence of the docstring of its class."""
    text = (_BUG_CLASSES[bug][0].__doc__ or "").partition(".")[0]
    return text[:1].lower() + text[1:]


def with_bugs(part: type[_Part], bugs: frozenset[Bug]) -> type[_Part]:
    """Return a subclass of `part` with the bugs that apply to it, or `part` itself if none do."""
    # Iterate over the enum, not the set, so that the method resolution order is deterministic.
    bug_classes = [faulty for bug in Bug if bug in bugs for faulty in _BUG_CLASSES.get(bug, ())]
    bases = [faulty for faulty in dict.fromkeys(bug_classes) if issubclass(faulty, part)]
    if not bases:
        return part
    return cast("type[_Part]", type(part.__name__, (*bases, part), {"__slots__": ()}))


@lru_cache(maxsize=64)
def node_class(bugs: frozenset[Bug]) -> type[SwimNode]:
    """Return the class of nodes with these bugs."""
    if not bugs:
        return SwimNode
    parts = Parts._make(with_bugs(part, bugs) for part in SwimNode.parts)
    return type("SwimNode", (with_bugs(SwimNode, bugs),), {"parts": parts})
