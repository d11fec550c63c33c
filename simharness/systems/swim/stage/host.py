"""The simulated host of a pipeline stage (§6A).

A *stage* supervises one worker process: it registers its name, starts the worker, and halts when
the worker exits. The worker does no real work here. Timers play its *script*, which says when it
becomes ready and when it exits. A stage may also embed a SWIM node, which publishes the stage's
names to the cluster and handles all network messages.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

import orjson

from simharness import NS_PER_MS
from simharness.errors import EngineAbort
from simharness.host import (
    Action,
    Halt,
    HostContext,
    HostMessage,
    Received,
    RecordEvent,
    ScheduleTimer,
    SendFailed,
    TimerFired,
    WorkerExited,
)
from simharness.systems.swim.host import FIRST_BACKLOG_TOKEN, SwimHost
from simharness.systems.swim.operations import Farewell, Register

READY: Final = 1
EXIT: Final = 2
"""Timer tokens of the scripted worker process."""

_COMMAND: Final = "worker"
_NOTHING: Final[tuple[Action, ...]] = ()


class StageState(StrEnum):
    """The state of a stage, with its spelling in records and snapshots. It only changes to a later one (§6A.2)."""

    COLD = "Cold"
    REGISTERING = "Registering"
    RUNNING = "Running"
    HALTED = "Halted"


class StageHost:
    """One run of a stage. The first tick takes it from Cold to Running, and the worker's exit halts it for good."""

    kind_tag = "stage"

    def __init__(self, context: HostContext) -> None:
        config = context.config
        self.id = context.host_id
        self._name = config["name"]
        self._address = config["address"]
        self._script: Mapping[str, Any] | None = config.get("subprocess")
        self._worker_fields = {"label": f"{self._name}-worker", "pid": context.instance + 1}
        self._spawned_ns: int | None = None  # set only while the worker runs
        self._ready = False
        self._state = StageState.COLD
        self._exit_reason: str | None = None
        self._names: dict[str, str] = {}
        """Every name that this instance registered, with its address. The names are kept after the stage halts (§6A.6)."""
        self._swim = _build_node(context)
        self._early_messages: list[HostMessage] = []  # for the node, received before the first tick

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Start the stage on the first tick. Then tick the node."""
        if self._state is StageState.COLD:
            return self._start(now_ns)
        if self._swim is None or self._state is StageState.HALTED:
            return _NOTHING
        return self._swim.tick(now_ns)

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Stop the stage when its worker exits. Pass everything else to the node.

        Raises:
            EngineAbort: If a message reaches a stage without a node, which cannot receive messages (§6A.5).
        """
        if isinstance(message, WorkerExited):
            return self._on_worker_exit(message, now_ns)
        # Higher timer tokens belong to the embedded node's host.
        if isinstance(message, TimerFired) and message.token < FIRST_BACKLOG_TOKEN:
            return self._on_worker_timer(message.token, now_ns)
        if self._swim is None:
            if isinstance(message, Received | SendFailed):
                raise _unexpected_message_error(message, self.id, now_ns)
            return _NOTHING  # a stage without a node has no work that slowness could delay
        if self._state is StageState.COLD:  # no actions before the first tick (§6A.2), so the input waits
            self._early_messages.append(message)
            return _NOTHING
        return _NOTHING if self._state is StageState.HALTED else self._swim.recv(message, now_ns)

    def snapshot(self) -> bytes:
        """Return the state of the stage and of its node (§6A.4). If both know a name, the stage's own address is used."""
        state: dict[str, Any] = {"state": self._state.value}
        if self._state is StageState.HALTED:
            state["last_exit_reason"] = self._exit_reason
        node = {} if self._swim is None else orjson.loads(self._swim.snapshot())
        names = node.get("name_registry", {}) | self._names
        return orjson.dumps(state | node | {"name_registry": dict(sorted(names.items()))})

    def _start(self, now_ns: int) -> Sequence[Action]:
        """Register the name, start the worker and the node, and handle the messages that have waited."""
        actions: list[Action] = [self._change_state(StageState.REGISTERING)]
        actions += self._register(self._name, now_ns)
        registration = {"kind": "register_name", "name": self._name, "address": self._address, "peer_node_id": self.id}
        actions += [RecordEvent(registration), self._change_state(StageState.RUNNING)]
        if self._script is not None:
            self._spawned_ns = now_ns
            actions.append(RecordEvent({"kind": "SubprocessSpawned", **self._worker_fields, "command": _COMMAND}))
            for field, token in (("ready_after_ns", READY), ("exit_after_ns", EXIT)):
                if field in self._script:
                    actions.append(ScheduleTimer(now_ns + self._script[field], token))
        if self._swim is not None:
            for message in self._early_messages:
                actions += self._swim.recv(message, now_ns)
            self._early_messages.clear()
            actions += self._swim.tick(now_ns)
        return actions

    def _register(self, name: str, now_ns: int) -> Sequence[Action]:
        self._names[name] = self._address
        return _NOTHING if self._swim is None else self._swim.operate(Register(name), now_ns)

    def _change_state(self, state: StageState) -> RecordEvent:
        before = self._state
        self._state = state
        return RecordEvent({"kind": "stage_lifecycle", "from": before.value, "to": state.value})

    def _on_worker_timer(self, token: int, now_ns: int) -> Sequence[Action]:
        """Execute the next step of the scripted worker. Timers for steps that its script does not have are ignored."""
        script = self._script or {}
        if token == EXIT and "exit_after_ns" in script:
            ended = WorkerExited(script["exit_reason"], script.get("exit_code"), script.get("exit_signal"))
            return self._on_worker_exit(ended, now_ns)
        if token != READY or "ready_after_ns" not in script or self._spawned_ns is None or self._ready:
            return _NOTHING
        self._ready = True
        actions = self._register(script["ready_name"], now_ns) if "ready_name" in script else _NOTHING
        return (
            *actions,
            RecordEvent({"kind": "worker_ready", **self._worker_fields, "uptime_ms": self._uptime_ms(now_ns)}),
        )

    def _on_worker_exit(self, worker: WorkerExited, now_ns: int) -> Sequence[Action]:
        """Halt the stage, because its worker exited. The exit may be scripted, or come from the timeline of the scenario.

        The actions must end with `worker_exited`, the state change and `Halt`, in that order (§6A.3).
        The names are withdrawn before that, while the process can still send.
        """
        if self._state is StageState.HALTED:
            return _NOTHING
        actions: list[Action] = []
        if self._spawned_ns is not None:
            ending = {"exit_code": worker.status_code, "exit_signal": worker.signal}
            process = {**self._worker_fields, "command": _COMMAND, **ending, "uptime_ms": self._uptime_ms(now_ns)}
            actions.append(RecordEvent({"kind": "SubprocessExited", **process}))
            self._spawned_ns = None
        if self._names and self._swim is not None:
            actions += self._swim.operate(Farewell(), now_ns)
        self._exit_reason = worker.reason
        exited = {"reason": worker.reason, "status_code": worker.status_code, "signal": worker.signal}
        return [
            *actions,
            RecordEvent({"kind": "worker_exited", **exited}),
            self._change_state(StageState.HALTED),
            Halt(),
        ]

    def _uptime_ms(self, now_ns: int) -> int:
        assert self._spawned_ns is not None
        return (now_ns - self._spawned_ns) // NS_PER_MS


def _build_node(context: HostContext) -> SwimHost | None:
    """Build the node of a stage, or return None if it has none.

    A node with seeds joins through them. A node without seeds knows every member from the start.
    """
    node = context.config.get("node")
    if node is None:
        return None
    return SwimHost(
        host_id=context.host_id,
        config=node,
        joining=bool(node["seeds"]),
        tick_period_ns=context.tick_period_ns,
        peers=context.peers,
        instance=context.instance,
        wanted_events=context.wanted_events,
    )


def _unexpected_message_error(message: Received | SendFailed, host_id: str, now_ns: int) -> EngineAbort:
    what = message.message if isinstance(message, Received) else message
    detail = f"{type(what).__name__} reached a stage without a node: its codec knows no message (§6A.5)"
    return EngineAbort(rule="stage-has-no-messages", detail=detail, host_id=host_id, at_ns=now_ns)
