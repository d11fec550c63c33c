"""Run a SWIM node as a host of the simulator (§6.2).

The engine calls `SwimHost` with ticks, messages and commands. The host passes them to its
`SwimNode`, and turns the node's outputs into engine actions: messages to send and events to record.
It also queues messages while the process is slowed down, lets the engine skip idle ticks, and shows
each step to the protocol model if `check_model` is set.

The host and the engine share `idle_ticks`. The host sets `until_ns`, and the engine counts the ticks that
it leaves out in `skipped`. Since the node measures time in ticks, every entry point first calls `_catch_up`.

The *model* checks the node's outputs against the protocol's rules. It must see every input that reaches
the node, so outputs go through `_translate_and_check`. After the first broken rule it is switched off.
"""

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

FIRST_BACKLOG_TOKEN: Final = 16
"""Lowest timer token of the queue. Lower tokens are free for a kind that embeds a node."""


def _event_fields(event: object, directory: Directory) -> dict[str, Any] | None:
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
    """The received messages that a slowed-down process has not handled yet.

    The process handles one message at a time, and each takes `_extra_ns`. A timer marks the end of
    the first waiting message. When it fires, the host calls `served` and then `begin`. Each timer
    gets a new token, so that a superseded timer is ignored.
    """

    __slots__ = ("_due_ns", "_extra_ns", "_timer_token", "_waiting")

    def __init__(self) -> None:
        self._extra_ns = 0
        self._waiting: deque[Any] = deque()
        self._timer_token = FIRST_BACKLOG_TOKEN
        self._due_ns = 0

    @property
    def busy(self) -> bool:
        """Whether a new message has to wait."""
        return bool(self._extra_ns or self._waiting)

    def slow(self, factor_x100: int) -> None:
        """Set the slowdown factor, in percent, from the next message on. 100 or less means full speed."""
        self._extra_ns = max(0, SERVICE_NS * (factor_x100 - 100) // 100)

    def add(self, message: Any, now_ns: int) -> Sequence[Action]:
        """Queue a message, and start a timer unless one is running.

        If the timer is overdue, it was lost while the process was down (and later resumed with its
        memory). The first message is then started again.
        """
        overdue = now_ns > self._due_ns
        self._waiting.append(message)
        return self.begin(now_ns) if overdue or len(self._waiting) == 1 else ()

    def begin(self, now_ns: int) -> Sequence[Action]:
        """Start the first message, if there is one, and request the timer that ends it."""
        if not self._waiting:
            return ()
        self._timer_token += 1
        self._due_ns = now_ns + self._extra_ns
        return (ScheduleTimer(self._due_ns, self._timer_token),)

    def served(self, token: int) -> list[Any]:
        """Return the messages that are finished when the timer `token` fires.

        This is the first message, or every message if the process is no longer slow.
        """
        if token != self._timer_token or not self._waiting:
            return []
        done = list(self._waiting) if not self._extra_ns else [self._waiting[0]]
        for _ in done:
            self._waiting.popleft()
        return done


class SwimHost:
    """One SWIM node that implements the host Protocol. A kind that embeds a node creates one and forwards its calls.

    Args:
        host_id: The peer.
        config: The node's `kind_config`, as returned by `kind.resolve_node`.
        joining: True if the node knows only its seeds at the start; False if it knows every peer that runs a node.
        tick_period_ns: The tick period of the peer.
        peers: Every declared peer.
        instance: 0 for the first process of this peer. A later process starts without any state, also without its incarnation.
        wanted_events: The event kinds that the run needs, or None for all. The two most frequent
            kinds, `MessageSent` and `MessageReceived`, are only built if they are wanted.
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
        self_id = node_id(host_id)
        members = [] if joining else _initial_members(peers)
        seeds = [node_id(seed) for seed in config["seeds"]] if joining else []
        incarnation = 0 if instance else config["initial_incarnation"]
        self.node = node_class(settings.bugs)(
            directory=directory,
            self_id=self_id,
            config=settings,
            members=members,
            seeds=seeds,
            incarnation=incarnation,
            restarted=bool(instance),
        )
        self._probe_interval_ns: int = config["probe_interval_ns"]
        self._model: Model | None = None
        if config.get("check_model"):
            start = Start(
                node=self_id,
                config=settings,
                members=tuple([(peer, peer_incarnation) for peer, peer_incarnation in members if peer != self_id]),
                seeds=tuple(seeds),
                incarnation=incarnation,
                restarted=bool(instance),
                directory=directory,
                resolve=self.node.resolve,
                detector=self.node.detector,
                relayed_probes=self.node.relayed_probes,
                entries=self.node.entries,
                digest=self.node.digest,
                rules_off=config.get("rules_off", ()),
            )
            self._model = Model(start)

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Tick the node."""
        self._catch_up()
        outputs = self.node.tick(now_ns)
        self._allow_idle_ticks(now_ns)
        if self._model is not None:
            return self._translate_and_check(None, now_ns, outputs, [])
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
            target = self._directory.ids[message.to]
            queue_full = message.reason == "relay_queue_full"
            outputs = self.node.report_send_failure(target, now_ns, queue_full=queue_full)
            return self._translate_and_check(FailedSend(target, queue_full), now_ns, outputs, [])
        if isinstance(message, TimerFired):
            return self._serve_backlog(message.token, now_ns)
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
        self._allow_idle_ticks(now_ns)
        return self._translate_and_check(operation, now_ns, outputs, [])

    def snapshot(self) -> bytes:
        """Return the node's state as JSON (§9.3)."""
        self._catch_up()
        return self.node.snapshot()

    def _execute(self, command: Command, now_ns: int) -> Sequence[Action]:
        """Execute a scenario's command, which is either an operation or `receive`.

        `receive` injects a raw message: the command's key is the type tag, and its argument is the
        payload.
        """
        try:
            if command.call == "receive":
                node_input = SwimCodec().decode(Wire(str(command.key), str(command.argument).encode()))
            else:
                node_input = operation_of(command.call, command.argument)
        except ValueError as error:
            detail = f"{command.call}: {error}"
            raise EngineAbort(rule="unknown-command", detail=detail, host_id=self.id, at_ns=now_ns) from None
        actions = self._receive(node_input, now_ns) if command.call == "receive" else self.operate(node_input, now_ns)
        return [*actions, Answer(command.id)]

    def _allow_idle_ticks(self, now_ns: int) -> None:
        """Tell the engine until when it may skip ticks.

        With the model on, skip at most a probe interval. Otherwise a node that wrongly claims to be
        idle forever would never be checked again.
        """
        until_ns = self.node.idle_until_ns()
        self.idle_ticks.until_ns = until_ns if self._model is None else min(until_ns, now_ns + self._probe_interval_ns)

    def _catch_up(self) -> None:
        """Tell the node of the ticks that the engine has skipped."""
        if self.idle_ticks.skipped:
            self.node.skip_ticks(self.idle_ticks.skipped)
            if self._model is not None:
                self._model.skip_ticks(self.idle_ticks.skipped)
            self.idle_ticks.skipped = 0

    def _translate_and_check(
        self, node_input: Input | None, now_ns: int, outputs: Sequence[Any], actions: list[Action]
    ) -> list[Action]:
        """Append the node's outputs to `actions`, and let the model check the step. An input of None is a tick."""
        actions = self._actions(outputs, actions)
        model = self._model
        if model is None:
            return actions
        sent = [Sent(output.to, output.message) for output in outputs if isinstance(output, Outgoing)]
        events = [output for output in outputs if not isinstance(output, Outgoing)]
        if node_input is None:
            model.tick(now_ns, sent, events)
        else:
            model.follow(now_ns, node_input, sent, events)
        if model.broken is not None:
            # First, because the other events of this step may fail other assertions, and the first failure is reported.
            actions.insert(0, RecordEvent({"kind": RULE_BROKEN, **model.broken}))
            self._model = None  # it no longer knows the state of the node
        return actions

    def _serve_backlog(self, token: int, now_ns: int) -> Sequence[Action]:
        """Process the message that a slow process has finished, and start the next one. The node itself sets no timers."""
        done = self._backlog.served(token)
        if not done:
            return _NOTHING
        actions: list[Action] = []
        for message in done:
            actions.extend(self._receive(message, now_ns))
        actions.extend(self._backlog.begin(now_ns))
        return actions

    def _receive(self, message: Any, now_ns: int) -> Sequence[Action]:
        if type(message) is Malformed:
            text = f"{message.tag} of {len(message.payload)} bytes dropped: {message.detail}"
            return self._actions([InputRefused("codec", text, None)], [])
        receipts: list[Action] = [self._receipt(message)] if self._records_receipts else []
        outputs = self.node.handle(message, now_ns)
        self._allow_idle_ticks(now_ns)
        return self._translate_and_check(message, now_ns, outputs, receipts)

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
            elif (record := _event_fields(output, self._directory)) is not None:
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


def _initial_members(peers: Iterable[PeerDecl]) -> list[tuple[NodeId, int]]:
    """Return the id and initial incarnation of every declared peer that runs a node."""
    members = []
    for peer in peers:
        # Other kinds, such as `stage`, can embed a node.
        table = peer.kind_config if peer.kind == "swim" else peer.kind_config.get("node")
        if table is not None:
            members.append((node_id(peer.id), table["initial_incarnation"]))
    return members
