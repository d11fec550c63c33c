"""Adapt a training worker or hub to the simulator's host interface.

The protocol classes know nothing of the simulator: they take ticks, messages and timers, and return
effects. `TrainHost` passes the inputs on and turns the effects into the engine's actions. `kind`
creates a new host whenever a peer starts.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import orjson

from simharness.errors import EngineAbort
from simharness.extension import Wire
from simharness.host import (
    Action,
    Halt,
    HostContext,
    HostMessage,
    HostRng,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SlowedDown,
    Stream,
    TerminationRequested,
    TimerFired,
)
from simharness.systems.training import events, wire
from simharness.systems.training.bugs.selection import JobWithBugs, with_bugs
from simharness.systems.training.config import HUB_KIND, WORKER_KIND, TrainConfig, config_from
from simharness.systems.training.job import Job
from simharness.systems.training.parameter_server import ServedWorker, ServerHub
from simharness.systems.training.ring import RingWorker
from simharness.systems.training.ring_hub import RingHub

if TYPE_CHECKING:
    from simharness.systems.training.hub import Hub
    from simharness.systems.training.worker import Worker

SYSTEM: Final = "training"
_NO_ACTIONS: Final[tuple[Action, ...]] = ()


@dataclass(frozen=True)
class _Streams:
    """The random streams that all hosts of a run share, in a form that can serve as a cache key.

    `state` is the initial state of one stream, and so stands for the run's seed.
    """

    state: tuple[int, int, int, int]
    rng: HostRng = field(compare=False)

    def __call__(self, label: str) -> Stream:
        return self.rng.shared(SYSTEM, label)


@lru_cache(maxsize=4)
def _shared_job(config: TrainConfig, streams: _Streams) -> Job:
    """Return the job. It is a function of its arguments, so all hosts of a run can share one."""
    return with_bugs(JobWithBugs, config.bugs)(config, streams)


class TrainHost:
    """Hosts one worker or the hub. A failed consistency check in the process aborts the run."""

    def __init__(self, context: HostContext, kind_tag: str) -> None:
        self.id = context.host_id
        self.kind_tag = kind_tag
        config = config_from(
            context.config,
            workers=[peer.id for peer in context.peers if peer.kind == WORKER_KIND],
            hub=next((peer.id for peer in context.peers if peer.kind == HUB_KIND), ""),
            tick_period_ns=context.tick_period_ns,
        )
        job = _shared_job(config, _Streams(context.rng.shared(SYSTEM, "data").state, context.rng))
        is_ring = config.strategy == "ring"
        self._worker: Worker | None = None
        """The same object as `process`, unless that is the hub. Only workers have timers and slowdowns."""
        self.process: Worker | Hub
        if kind_tag == HUB_KIND:
            self.process = job.class_of(RingHub if is_ring else ServerHub)(job, context.disk)
        else:
            self.process = self._worker = job.class_of(RingWorker if is_ring else ServedWorker)(
                job, self.id, context.disk
            )

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Tick the process."""
        try:
            return self._to_actions(self.process.tick(now_ns))
        except events.TrainingAbort as abort:
            raise self._to_engine_abort(abort, now_ns) from None

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Pass an input to the process. Failed sends are ignored: the protocol relies on timeouts."""
        if self.process.left:
            return (Halt(),)
        try:
            if type(message) is Received:
                return self._to_actions(self.process.receive(message.message, now_ns))
            if self._worker is not None and type(message) is TimerFired:
                return self._to_actions(self._worker.timer(message.token, now_ns))
        except events.TrainingAbort as abort:
            raise self._to_engine_abort(abort, now_ns) from None
        if self._worker is not None and type(message) is SlowedDown:
            self._worker.slow(message.factor_x100)
        if type(message) is TerminationRequested:
            return self._to_actions(self.process.leave(now_ns))
        return _NO_ACTIONS

    def snapshot(self) -> bytes:
        """Return the process's state, vectors as digests."""
        return orjson.dumps(self.process.snapshot())

    def _to_actions(self, effects: list[events.Effect]) -> list[Action]:
        """Translate effects to actions in order, and halt the host if the process has shut down."""
        actions: list[Action] = []
        for effect in effects:
            if type(effect) is events.SendMessage:
                actions.append(Send(effect.to, effect.message))
            elif type(effect) is events.Timer:
                actions.append(ScheduleTimer(effect.at_ns, effect.token))
            else:
                actions.append(RecordEvent(effect.record()))  # type: ignore[union-attr]  # `type(...) is` narrows nothing
        if self.process.left:
            actions.append(Halt())
        return actions

    def _to_engine_abort(self, abort: events.TrainingAbort, now_ns: int) -> EngineAbort:
        return EngineAbort(rule=f"training-guard-{abort.guard}", detail=abort.detail, host_id=self.id, at_ns=now_ns)


class TrainCodec:
    """Exposes the encoding in `wire` as the simulator's codec interface."""

    def encode(self, message: Any) -> Wire:
        """Encode a message of training."""
        return Wire(wire.TAGS[type(message)], wire.encode(message))

    def decode(self, encoded: Wire) -> Any:
        """Decode by tag.

        Raises:
            ValueError: If the tag is unknown or the bytes do not decode.
        """
        return wire.decode(encoded.tag, encoded.payload)

    def frame_overhead(self, tag: str) -> int:
        """Return 0, because the encoded length already covers the whole message."""
        del tag
        return 0
