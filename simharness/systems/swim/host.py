"""Connects one SWIM node to the host interface (§6.2). It translates messages into calls, and outputs into actions."""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

from simharness import NS_PER_MS
from simharness.errors import EngineAbort
from simharness.extension import IdleTicks, Wire
from simharness.host import (
    Action,
    Answer,
    Command,
    HostMessage,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SendFailed,
    SlowedDown,
    TimerFired,
)
from simharness.scenario import PeerDecl
from simharness.systems.swim.assertions.model import RULE_BROKEN
from simharness.systems.swim.bugs import node_class
from simharness.systems.swim.config import config_from
from simharness.systems.swim.diagnostics import (
    GossipReceived,
    IncarnationBumped,
    InputRefused,
    ProbeAcked,
    ProbeSent,
    ProbeTimedOut,
    Transition,
)
from simharness.systems.swim.host_codec import Malformed, SwimCodec
from simharness.systems.swim.ids import Directory, NodeId, node_id
from simharness.systems.swim.messages import IndirectAck, JoinResponse, Message
from simharness.systems.swim.model.lockstep import Model
from simharness.systems.swim.model.steps import FailedSend, Input, Sent, Start
from simharness.systems.swim.operations import Farewell, Leave, Operation, Register, Unregister, operation_of
from simharness.systems.swim.outbox import Outgoing
from simharness.systems.swim.wire import TAGS, encode, encoded_size

_NOTHING: Final[tuple[Action, ...]] = ()
_directory: Final = lru_cache(maxsize=8)(Directory)

SERVICE_NS: Final = 10 * NS_PER_MS
"""Cost of one message at full speed. Link latency already includes it, so only the extra cost of slowness is simulated."""

FIRST_TICKET: Final = 16
"""Lowest timer token of the queue. Lower tokens are free for a kind that embeds a node."""


def _record(event: object, directory: Directory) -> dict[str, Any] | None:
    """Return the record of a diagnostic event, with host names in place of node ids; None for other events."""
    if isinstance(event, Transition):
        return {
            "kind": "SwimTransition",
            "peer": directory.name(event.peer),
            "from": event.before,
            "to": event.after,
            "reason": event.reason,
        }
    if isinstance(event, ProbeSent):
        return {
            "kind": "SwimProbeSent",
            "target": directory.name(event.target),
            "sequence": event.sequence,
            "probe_kind": event.probe_kind,
        }
    if isinstance(event, ProbeAcked):
        return {
            "kind": "SwimProbeAcked",
            "target": directory.name(event.target),
            "sequence": event.sequence,
            "probe_kind": event.probe_kind,
        }
    if isinstance(event, ProbeTimedOut):
        return {
            "kind": "SwimProbeTimedOut",
            "target": directory.name(event.target),
            "sequence": event.sequence,
            "probe_kind": event.probe_kind,
            "budget_ticks": event.budget_ticks,
        }
    if isinstance(event, GossipReceived):
        return {
            "kind": "GossipReceived",
            "source_peer": directory.name(event.source),
            "payload_kind": "swim_piggyback",
            "payload_bytes": event.payload_bytes,
            "item_count": event.item_count,
        }
    if isinstance(event, IncarnationBumped):
        return {
            "kind": "SwimIncarnationBumped",
            "from": event.before,
            "to": event.after,
            "claim_state": event.claim_state,
            "claim_incarnation": event.claim_incarnation,
            "claimed_by": directory.name(event.claimed_by),
        }
    if isinstance(event, InputRefused):
        return {
            "kind": "Error",
            "component": event.component,
            "message": event.message,
            "peer": None if event.peer is None else directory.name(event.peer),
        }
    return None


def _sender(message: Any) -> NodeId | None:
    """Return the sender of a message. An IndirectAck names only its target. A JoinResponse names the seed in its last record."""
    if type(message) is IndirectAck:
        return message.target
    if type(message) is JoinResponse:
        return message.members[-1].node if message.members else None
    sender: NodeId = message.sender
    return sender


class Backlog:
    """The queue of received messages in a slow process. At full speed it stays empty.

    The process handles one message at a time, at a fixed cost (rulings K2, M5).
    """

    __slots__ = ("_due_ns", "_extra_ns", "_ticket", "_waiting")

    def __init__(self) -> None:
        self._extra_ns = 0
        self._waiting: deque[Any] = deque()
        self._ticket = FIRST_TICKET
        self._due_ns = 0

    @property
    def busy(self) -> bool:
        """Whether a new message has to wait."""
        return bool(self._extra_ns or self._waiting)

    def slow(self, factor_x100: int) -> None:
        """Set the slowness.

        From the next message on, each costs SERVICE_NS x (factor - 100) / 100, and nothing if the factor is 100 or less.
        """
        self._extra_ns = max(0, SERVICE_NS * (factor_x100 - 100) // 100)

    def add(self, message: Any, now_ns: int) -> Sequence[Action]:
        """Add a message to the queue. Start it if no other message is being handled.

        An overdue timer was lost when the process died and returned with its memory (ruling E8). Its message is started again.
        """
        overdue = now_ns > self._due_ns
        self._waiting.append(message)
        return self.begin(now_ns) if overdue or len(self._waiting) == 1 else ()

    def begin(self, now_ns: int) -> Sequence[Action]:
        """Start the first message, if there is one, and request the timer that ends it."""
        if not self._waiting:
            return ()
        self._ticket += 1
        self._due_ns = now_ns + self._extra_ns
        return (ScheduleTimer(self._due_ns, self._ticket),)

    def served(self, token: int) -> list[Any]:
        """Return the messages that are finished when the timer `token` fires.

        This is the first message, or every message if the process is no longer slow.
        """
        if token != self._ticket or not self._waiting:
            return []
        done = list(self._waiting) if not self._extra_ns else [self._waiting[0]]
        for _ in done:
            self._waiting.popleft()
        return done


class SwimHost:
    """One SWIM node that implements the host Protocol. A kind that embeds a node creates one and forwards its calls.

    Args:
        host_id: The peer.
        config: A table that `systems.swim.config.resolve` resolved.
        joining: True if the node knows only its seeds at the start; False if it knows every peer that runs a node.
        tick_period_ns: The tick period of the peer.
        peers: Every declared peer.
        instance: 0 for the first process of this peer. A later process starts without any state, also without its incarnation.
        wanted_events: The kinds of events that are read, or None for all. Most events are the two for each message.
    """

    kind_tag = "swim"

    def __init__(
        self,
        *,
        host_id: str,
        config: Mapping[str, Any],
        joining: bool,
        tick_period_ns: int,
        peers: Sequence[PeerDecl],
        instance: int,
        wanted_events: frozenset[str] | None = None,
    ) -> None:
        self.id = host_id
        self._records_sends = wanted_events is None or "MessageSent" in wanted_events
        self._records_receipts = wanted_events is None or "MessageReceived" in wanted_events
        self._backlog = Backlog()
        directory = _directory(tuple([peer.id for peer in peers]))
        self._directory = directory
        self.idle_ticks = IdleTicks()
        settings = config_from(config, tick_period_ns, instance)
        own = node_id(host_id)
        members = [] if joining else _membership(peers)
        seeds = [node_id(seed) for seed in config["seeds"]] if joining else []
        incarnation = 0 if instance else config["initial_incarnation"]
        self.node = node_class(settings.bugs)(
            directory=directory,
            self_id=own,
            config=settings,
            members=members,
            seeds=seeds,
            incarnation=incarnation,
            restarted=bool(instance),
        )
        self._interval_ns: int = config["probe_interval_ns"]
        self._model: Model | None = None
        if config.get("check_model"):
            others = tuple([member for member in members if member[0] != own])
            self._model = Model(
                Start(
                    own,
                    settings,
                    others,
                    tuple(seeds),
                    incarnation,
                    bool(instance),
                    directory,
                    self.node.resolve,
                    self.node.detector,
                    self.node.entries,
                    self.node.digest,
                    rules_off=config.get("rules_off", ()),
                )
            )

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Tick the node."""
        self._catch_up()
        outputs = self.node.tick(now_ns)
        self._sleep(now_ns)
        if self._model is not None:
            return self._checked(None, now_ns, outputs, [])
        return self._actions(outputs, []) if outputs else _NOTHING

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Pass a message or a failed send to the node. While the process is slow, messages wait in a queue.

        Raises:
            EngineAbort: If the envelope is not for this kind.
        """
        self._catch_up()
        if isinstance(message, Received):
            if self._backlog.busy:
                return self._backlog.add(message.message, now_ns)
            return self._receive(message.message, now_ns)
        if isinstance(message, SendFailed):
            target, queue_full = self._directory.ids[message.to], message.reason == "relay_queue_full"
            outputs = self.node.report_send_failure(target, now_ns, queue_full=queue_full)
            return self._checked(FailedSend(target, queue_full), now_ns, outputs, [])
        if isinstance(message, TimerFired):
            return self._served(message.token, now_ns)
        if isinstance(message, Command):
            return self._execute(message, now_ns)
        if isinstance(message, SlowedDown):
            self._backlog.slow(message.factor_x100)
            return _NOTHING
        raise EngineAbort(
            rule="unknown-envelope", detail=f"{message!r} is not for a swim host", host_id=self.id, at_ns=now_ns
        )

    def operate(self, operation: Operation, now_ns: int) -> Sequence[Action]:
        """Carry out an operation at once, also in a slow process.

        Raises:
            ValueError: If a name to register is empty or too long.
        """
        self._catch_up()
        outputs: Sequence[Any] = ()
        if isinstance(operation, Leave):
            outputs = self.node.depart(now_ns)
        elif isinstance(operation, Farewell):
            outputs = self.node.farewell(now_ns)
        elif isinstance(operation, Register):
            self.node.register(operation.name)
        elif isinstance(operation, Unregister):
            self.node.unregister(operation.name)
        else:
            self.node.set_metadata(operation.relay_url, operation.node_name)
        self._sleep(now_ns)
        return self._checked(operation, now_ns, outputs, [])

    def snapshot(self) -> bytes:
        """Return the node's tier-2 state with host names, registered names, and unverified claims (§9.3)."""
        self._catch_up()
        return self.node.snapshot()

    def _execute(self, command: Command, now_ns: int) -> Sequence[Action]:
        """Carry out an operation. Or, for `receive`, take the argument as the payload of a message with the key as its tag."""
        try:
            if command.call == "receive":
                given = SwimCodec().decode(Wire(str(command.key), str(command.argument).encode()))
            else:
                given = operation_of(command.call, command.argument)
        except ValueError as error:
            detail = f"{command.call}: {error}"
            raise EngineAbort(rule="unknown-command", detail=detail, host_id=self.id, at_ns=now_ns) from None
        actions = self._receive(given, now_ns) if command.call == "receive" else self.operate(given, now_ns)
        return [*actions, Answer(command.id)]

    def _sleep(self, now_ns: int) -> None:
        """Let the engine skip idle ticks. The model judges them at the next call, so that must come, even if the node is wrong."""
        until_ns = self.node.idle_until_ns()
        self.idle_ticks.until_ns = until_ns if self._model is None else min(until_ns, now_ns + self._interval_ns)

    def _catch_up(self) -> None:
        """Tell the node of the ticks that the engine has skipped."""
        if self.idle_ticks.skipped:
            self.node.skip_ticks(self.idle_ticks.skipped)
            if self._model is not None:
                self._model.skip_ticks(self.idle_ticks.skipped)
            self.idle_ticks.skipped = 0

    def _checked(self, given: Input | None, now_ns: int, outputs: Sequence[Any], actions: list[Action]) -> list[Action]:
        """Translate the outputs of one input, or of a tick if it is None, and show both to the model."""
        actions = self._actions(outputs, actions)
        model = self._model
        if model is None:
            return actions
        sent = [Sent(output.to, output.message) for output in outputs if isinstance(output, Outgoing)]
        events = [output for output in outputs if not isinstance(output, Outgoing)]
        if given is None:
            model.tick(now_ns, sent, events)
        else:
            model.follow(now_ns, given, sent, events)
        if model.broken is not None:
            # First, because the other events of this step may fail other assertions, and the first failure is reported.
            actions.insert(0, RecordEvent({"kind": RULE_BROKEN, **model.broken}))
            self._model = None  # it no longer knows the state of the node
        return actions

    def _served(self, token: int, now_ns: int) -> Sequence[Action]:
        """Process the message that a slow process has finished, and start the next one. The node itself sets no timers."""
        done = self._backlog.served(token)
        if not done:
            return _NOTHING
        return [
            *(action for message in done for action in self._receive(message, now_ns)),
            *self._backlog.begin(now_ns),
        ]

    def _receive(self, message: Any, now_ns: int) -> Sequence[Action]:
        if type(message) is Malformed:
            text = f"{message.tag} of {len(message.payload)} bytes dropped: {message.detail}"
            return self._actions([InputRefused("codec", text, None)], [])
        receipts: list[Action] = [self._receipt(message)] if self._records_receipts else []
        outputs = self.node.handle(message, now_ns)
        self._sleep(now_ns)
        return self._checked(message, now_ns, outputs, receipts)

    def _receipt(self, message: Any) -> RecordEvent:
        sender = _sender(message)
        receipt = {
            "kind": "MessageReceived",
            "peer": None if sender is None else self._directory.name(sender),
            "message_kind": TAGS[type(message)],
            "size": encoded_size(message),
        }
        return RecordEvent(receipt)

    def _actions(self, outputs: Iterable[Any], actions: list[Action]) -> list[Action]:
        """Translate outputs into actions: first every message with its diagnostics, then every event, each in order."""
        records: list[Action] = []
        for output in outputs:
            if isinstance(output, Outgoing):
                self._send(self._directory.name(output.to), output.message, actions)
            elif (record := _record(output, self._directory)) is not None:
                records.append(RecordEvent(record))
            else:
                raise EngineAbort(rule="unknown-output", detail=f"the node put out {output!r}", host_id=self.id)
        actions += records
        return actions

    def _send(self, to: str, message: Message, actions: list[Action]) -> None:
        tag = TAGS.get(type(message))
        if tag is None:
            raise EngineAbort(rule="unknown-output", detail=f"the node sent {message!r}", host_id=self.id)
        payload = encode(message)
        if self._records_sends:
            actions.append(RecordEvent({"kind": "MessageSent", "peer": to, "message_kind": tag, "size": len(payload)}))
        actions.append(Send(to, message, Wire(tag, payload)))


def _membership(peers: Iterable[PeerDecl]) -> list[tuple[NodeId, int]]:
    """Return the id and first incarnation of every declared peer that runs a node.

    The node may be embedded in another kind (ruling S2).
    """
    tables = [(peer.id, peer.kind_config if peer.kind == "swim" else peer.kind_config.get("node")) for peer in peers]
    return [(node_id(host_id), table["initial_incarnation"]) for host_id, table in tables if table is not None]
