"""Runs a process of a training job as a host (§6.2). It translates messages and effects and makes no decisions."""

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
_NOTHING: Final[tuple[Action, ...]] = ()


@dataclass(frozen=True)
class _Streams:
    """The random streams that all hosts of a run share. They compare equal if they have the same seed."""

    state: tuple[int, int, int, int]
    rng: HostRng = field(compare=False)

    def __call__(self, label: str) -> Stream:
        return self.rng.shared(SYSTEM, label)


@lru_cache(maxsize=4)
def _job(config: TrainConfig, streams: _Streams) -> Job:
    """Return the job. It is a function of its arguments, so all hosts of a run can share one."""
    return with_bugs(JobWithBugs, config.bugs)(config, streams)


class TrainHost:
    """One worker or the hub."""

    def __init__(self, context: HostContext, kind_tag: str) -> None:
        self.id, self.kind_tag = context.host_id, kind_tag
        config = config_from(
            context.config,
            workers=[peer.id for peer in context.peers if peer.kind == WORKER_KIND],
            hub=next((peer.id for peer in context.peers if peer.kind == HUB_KIND), ""),
            tick_period_ns=context.tick_period_ns,
        )
        job = _job(config, _Streams(context.rng.shared(SYSTEM, "data").state, context.rng))
        ring = config.strategy == "ring"
        self._worker: Worker | None = None
        self.process: Worker | Hub
        if kind_tag == HUB_KIND:
            self.process = job.class_of(RingHub if ring else ServerHub)(job, context.disk)
        else:
            self.process = self._worker = job.class_of(RingWorker if ring else ServedWorker)(job, self.id, context.disk)

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Tick the process."""
        try:
            return self._actions(self.process.tick(now_ns))
        except events.TrainingAbort as abort:
            raise self._aborted(abort, now_ns) from None

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Pass on a message, a timer or the pace. A process is never told that one of its sends failed (design, section 5)."""
        if self.process.left:
            return (Halt(),)
        try:
            if type(message) is Received:
                return self._actions(self.process.receive(message.message, now_ns))
            if self._worker is not None and type(message) is TimerFired:
                return self._actions(self._worker.timer(message.token, now_ns))
        except events.TrainingAbort as abort:
            raise self._aborted(abort, now_ns) from None
        if self._worker is not None and type(message) is SlowedDown:
            self._worker.slow(message.factor_x100)
        if type(message) is TerminationRequested:
            return self._actions(self.process.leave(now_ns))
        return _NOTHING

    def snapshot(self) -> bytes:
        """Return the process's state, vectors as digests."""
        return orjson.dumps(self.process.snapshot())

    def _actions(self, effects: list[events.Effect]) -> list[Action]:
        """Translate effects, in order. A process that has left halts."""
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

    def _aborted(self, abort: events.TrainingAbort, now_ns: int) -> EngineAbort:
        return EngineAbort(rule=f"training-guard-{abort.guard}", detail=abort.detail, host_id=self.id, at_ns=now_ns)


class TrainCodec:
    """The codec of the job's messages (§3.3)."""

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
        """Return 0: the lengths of the design are whole messages."""
        del tag
        return 0
