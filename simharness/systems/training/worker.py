"""Base classes for the processes of a training job.

A `Process` is a state machine. Each input (a tick, a message or a timer) returns a list of effects,
which `TrainHost` carries out. `Worker` adds what ring workers and parameter-server workers share:
heartbeats to the coordinator (the hub), gradient computation in simulated time, and graceful shutdown.

Throughout, `ids` are the sample ids of a batch, and `base` is the digest of the training state at
which its gradient is computed.
"""

from functools import reduce
from typing import Any, Final

import msgspec

from simharness.systems.training.events import Effect, SendMessage, Timer, TrainGradient, TrainReject
from simharness.systems.training.float_arithmetic import add, zeros
from simharness.systems.training.job import Job, Weighting, has_elapsed
from simharness.systems.training.messages import HUB, LEAVING, LEFT, Contribution, Header, Heartbeat, Message
from simharness.systems.training.storage import CheckpointDisk, next_incarnation

_NO_SLOWDOWN_X100: Final = 100
"""The slowdown factor of a healthy worker, in percent."""
_CACHED_GRADIENTS: Final = 16


class Process:
    """The base class of workers and hubs.

    Handlers append their effects to `_out`. Each input method returns them through `_take_effects`, so
    `_out` is empty between inputs.
    """

    def __init__(self, job: Job, disk: CheckpointDisk) -> None:
        self._job = job
        self._config = job.config
        self._disk = disk
        self.incarnation = next_incarnation(disk)
        """The peer's start count, which tells this process from its predecessors."""
        self._out: list[Effect] = []
        self.left = False
        """Whether the process has shut down gracefully. The host then halts it."""

    def receive(self, message: Message, now_ns: int) -> list[Effect]:
        """Handle a message and return its effects."""
        self._on_message(message, now_ns)
        return self._take_effects()

    def leave(self, now_ns: int) -> list[Effect]:
        """Begin a graceful shutdown."""
        raise NotImplementedError

    def snapshot(self) -> dict[str, Any]:
        """Describe the process as JSON-compatible data, for debugging."""
        raise NotImplementedError

    def _on_message(self, message: Message, now_ns: int) -> None:
        raise NotImplementedError

    def _shut_down(self) -> None:
        self._save_at_stop()
        self.left = True

    def _save_at_stop(self) -> None:
        """Write a final checkpoint. Subclasses that hold the training state override this."""

    def _take_effects(self) -> list[Effect]:
        out = self._out
        self._out = []
        return out

    def _send(self, to: int, message: Message) -> None:
        self._out.append(SendMessage(self._job.name(to), message))

    def _reject(self, step: int, head: Header, why: str) -> None:
        self._out.append(TrainReject(step, self._job.name(head.sender), why))


class Worker(Process):
    """The base class of both kinds of worker.

    A subclass computes a gradient in three stages. It calls `_start_computation`, which only sets a
    timer. When the time is up, `_on_computed` is called. That hook calls `_make_contribution` to do the
    arithmetic. At most one computation is pending, and clearing `_computing` cancels it.

    Args:
        job: The shared data of the job.
        name: The worker's peer id.
        disk: The worker's disk, on which the constructor increments the start count.
    """

    def __init__(self, job: Job, name: str, disk: CheckpointDisk) -> None:
        super().__init__(job, disk)
        self.name = name
        self.index = job.config.workers.index(name)
        self._weighting = job.class_of(Weighting)(job.config)
        self._loss_scale = job.config.loss_scale
        self.generation = self.view = self.step = 0
        self._slow_x100 = _NO_SLOWDOWN_X100
        self._seq = 0
        """The number of the last contribution of this process."""
        self._gradient_cache: dict[tuple[bytes, tuple[int, ...]], bytes] = {}
        """Recent gradient sums, oldest first, so that a retried step need not recompute its batch."""
        self._timer_token = 0
        """Identifies the timer of the latest computation. Older timers are ignored."""
        self._compute_began_ns = self._compute_ns = 0
        self._computing = False
        self._leaving_ns: int | None = None
        """When the shutdown began or the hub last acknowledged it. None unless the worker is leaving."""

    # Inputs

    def tick(self, now_ns: int) -> list[Effect]:
        """Finish an overdue computation, retry unanswered requests, and send a heartbeat."""
        # A process that is resurrected with its memory has lost the timers that fired while it was down.
        if self._computing and has_elapsed(now_ns, self._compute_began_ns, self._compute_ns):
            self._finish_computation(now_ns)
        self._retry_if_due(now_ns)
        heartbeat = self._make_heartbeat()
        if self._leaving_ns is not None:
            if has_elapsed(now_ns, self._leaving_ns, self._config.lease_ns):
                self._shut_down()
            heartbeat = with_flags(heartbeat, LEFT if self.left else LEAVING)
        self._send(HUB, heartbeat)
        return self._take_effects()

    def leave(self, now_ns: int) -> list[Effect]:
        """Ask the hub for permission to stop. If it is silent for a whole lease, `tick` stops anyway."""
        if self._leaving_ns is None:
            self._leaving_ns = now_ns
        self._send(HUB, with_flags(self._make_heartbeat(), LEAVING))
        return self._take_effects()

    def receive(self, message: Message, now_ns: int) -> list[Effect]:
        """Handle a message. An incoming heartbeat is the hub's answer to a request to leave."""
        if not isinstance(message, Heartbeat):
            return super().receive(message, now_ns)
        if message.head.incarnation == self.incarnation:
            self._leaving_ns = now_ns
            if message.head.flags == LEFT:
                self._shut_down()
        return self._take_effects()

    def timer(self, token: int, now_ns: int) -> list[Effect]:
        """Finish the computation that this timer was set for, unless it was cancelled or replaced."""
        if self._computing and token == self._timer_token:
            self._finish_computation(now_ns)
        return self._take_effects()

    def slow(self, factor_x100: int) -> None:
        """Scale the duration of future computations by `factor_x100` percent."""
        self._slow_x100 = factor_x100

    # Hooks for the two strategies

    def _on_computed(self, now_ns: int) -> None:
        """Send the gradient whose computing time has just passed."""
        raise NotImplementedError

    def _retry_if_due(self, now_ns: int) -> None:
        """Repeat a request that has had no answer for `retry_ns`."""
        raise NotImplementedError

    def _make_heartbeat(self) -> Heartbeat:
        raise NotImplementedError

    # Computing gradients

    def _start_computation(self, base: bytes, ids: tuple[int, ...], now_ns: int) -> None:
        """Set a timer for the time that this batch takes. A cached gradient takes no time."""
        samples = 0 if self._cache_key(base, ids) in self._gradient_cache else len(ids)
        self._computing = True
        self._compute_began_ns = now_ns
        self._compute_ns = samples * self._config.compute_ns_per_sample * self._slow_x100 // _NO_SLOWDOWN_X100
        self._timer_token += 1
        self._out.append(Timer(now_ns + self._compute_ns, self._timer_token))

    def _finish_computation(self, now_ns: int) -> None:
        self._computing = False
        self._on_computed(now_ns)

    def _make_contribution(self, base: bytes, weights: bytes, ids: tuple[int, ...]) -> tuple[Contribution, bytes]:
        """Compute, number and record a batch's gradient sum. Return its identity and the vector to send."""
        key = self._cache_key(base, ids)
        sums = self._gradient_cache.get(key)
        if sums is None:
            sums = self._sum_batch(weights, ids)
            if len(self._gradient_cache) >= _CACHED_GRADIENTS:
                oldest_key = next(iter(self._gradient_cache))
                del self._gradient_cache[oldest_key]
            self._gradient_cache[key] = sums
        self._seq += 1
        count = len(ids)
        self._out.append(
            TrainGradient(
                self.incarnation, self._seq, self.generation, self.view, self.step, base.hex(), list(ids), count
            )
        )
        return Contribution(self.index, self.incarnation, self._seq, count), self._weighting.outgoing(sums, count)

    def _sum_batch(self, weights: bytes, ids: tuple[int, ...]) -> bytes:
        """Return the gradient sum of a batch, added up over its micro-batches."""
        size = self._config.micro_batch_size or len(ids)
        if len(ids) <= size:
            return self._job.kernel.gradient_sum(weights, ids, scale=self._loss_scale)
        micro_batches = [ids[start : start + size] for start in range(0, len(ids), size)]
        return reduce(add, self._micro_sums(weights, micro_batches), zeros(self._config.entries))

    def _micro_sums(self, weights: bytes, micro_batches: list[tuple[int, ...]]) -> list[bytes]:
        return [self._job.kernel.gradient_sum(weights, ids, scale=self._loss_scale) for ids in micro_batches]

    def _cache_key(self, base: bytes, ids: tuple[int, ...]) -> tuple[bytes, tuple[int, ...]]:
        """Return everything that a gradient depends on. A planted bug overrides this."""
        return base, ids

    # Message headers

    def _make_header(self, flags: int = 0) -> Header:
        fields = self.generation, self.view, self.step, self.incarnation, self.index, flags
        # Every message needs a header, so skip the slower constructor of the NamedTuple.
        return tuple.__new__(Header, fields)

    def _reject_stale(self, head: Header) -> None:
        self._reject(self.step, head, staleness_reason(head, self._make_header()))


def with_flags(heartbeat: Heartbeat, flags: int) -> Heartbeat:
    """Return a heartbeat with other flags."""
    return msgspec.structs.replace(heartbeat, head=heartbeat.head._replace(flags=flags))


def staleness_reason(head: Header, current: Header) -> str:
    """Return the rejection reason for a header whose generation, view or step differs from `current`."""
    if head.generation != current.generation:
        return "old_generation"
    return "old_view" if head.view != current.view else "old_step"
