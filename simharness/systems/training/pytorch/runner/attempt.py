"""Start the ranks of a job once, and supervise them as `torchrun` does, until all have ended.

A crash must strike in the same state each time. So a victim is *held* at its point, by not
answering it, and the signal follows once every other rank waits too, usually in a collective call.
If the timing differs after all, the result is still a crash that could happen in production.
"""

import _socket
import errno
import os
import select
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from simharness.processes.containment import notifications
from simharness.processes.containment.confinement import signal_thread
from simharness.support.child_process import real_seconds, socket_pair
from simharness.support.errors import ArgumentError, OutsideError, UnavailableError
from simharness.support.safe_repr import counted
from simharness.systems.training.pytorch import model_files
from simharness.systems.training.pytorch.records import Logs, Raised, RankLog, Record, Waiting
from simharness.systems.training.pytorch.runner import file_calls
from simharness.systems.training.pytorch.runner.crashes import Crash, FileChange, Point, Position, Signal
from simharness.systems.training.pytorch.runner.requests import STACK_SIGNAL, StartRank, stack_file
from simharness.systems.training.pytorch.runner.templates import Template
from simharness.systems.training.pytorch.runner.workspace import ForbiddenChangeError, Workspace

_POLL_MS: Final = 5
_IDLE_POLLS: Final = 4
"""The ranks count as waiting after so many polls in a row have found no running thread."""
_MAX_SETTLE_SECONDS: Final = 5
"""A rank that never waits, for example because it polls, is not waited for any longer."""
_SHOWN_FRAMES: Final = 5
_OUR_FRAMES: Final = ("/simharness/systems/", "/simharness/processes/", "<frozen runpy>")
_READ_BYTES: Final = 1 << 16
_RECORDS: Final[msgspec.json.Decoder[Record]] = msgspec.json.Decoder(Record)


@dataclass
class Attempt:
    """The records and the outcome of one attempt. Each list has an entry for each rank."""

    logs: Logs
    points: list[list[Point]]
    outputs: list[str] = field(default_factory=list)
    held_at: dict[int, Point] = field(default_factory=dict)
    """The point at which the crash has found each victim. Empty if no rank got that far."""
    error: str | None = None
    """Why the attempt did not finish, unless the crash is the reason."""
    failed_rank: int | None = None
    """The rank that has failed first, whose output may explain `error`."""
    final_files: model_files.Survey = field(default_factory=dict)
    """The files that the attempt leaves in the checkpoint directory, with paths as in `FileChange`."""
    resume_arguments: str = ""
    """The arguments that `Job.resume` gave this attempt, for reports."""


class _Rank:
    """One running rank, and the runner's ends of its connections."""

    def __init__(self, number: int, template: Template, pid: int, channel: Any, listener: int) -> None:
        self.number = number
        self.template = template
        self.pid = pid
        self.channel = channel
        self.listener = listener
        self.unread = b""
        """The start of a record whose end has not arrived."""
        self.steps = 0
        self.changes = 0
        """The file changes since its last step."""
        self.releases: list[Callable[[], object]] = []
        """While it is held: the answers that let its threads continue."""
        self.status: int | None = None

    def send_signal(self, number: int) -> None:
        """Signal the rank and its loader workers. The template keeps the id of the group from being reused."""
        with suppress(ProcessLookupError):
            os.killpg(self.pid, number)

    def is_running(self) -> bool:
        try:
            return self.status is None and notifications.is_any_running(notifications.threads_of(self.pid))
        except OSError:  # a thread has just ended
            return True


def run_attempt(
    starts: Sequence[tuple[Template, StartRank]], workspace: Workspace, crash: Crash | None, timeout_seconds: int
) -> Attempt:
    """Run a rank from each template, and inject `crash`. No process is left when this returns.

    Raises:
        InputError: If the script changes a file outside the workspace.
        UnavailableError: If this machine cannot show us the file changes of a process.
    """
    outputs = [workspace.temporary / f"rank{number}.log" for number in range(len(starts))]
    with ExitStack() as resources:
        store_listener = resources.enter_context(closing(_socket.socket()))
        store_listener.bind(("127.0.0.1", 0))
        store_listener.listen()
        ranks = [
            _start_rank(number, template, request, outputs[number], store_listener, resources)
            for number, (template, request) in enumerate(starts)
        ]
        attempt = _Supervisor(ranks, workspace, crash, timeout_seconds).run()
    attempt.outputs = [workspace.with_short_paths(path.read_text(errors="replace")) for path in outputs]
    survey = model_files.survey(workspace.checkpoints)
    attempt.final_files = {workspace.shown(workspace.checkpoints / path): value for path, value in survey.items()}
    attempt.error = attempt.error and workspace.with_short_paths(attempt.error)
    return attempt


def _start_rank(
    number: int, template: Template, request: StartRank, output: Path, store_listener: Any, resources: ExitStack
) -> _Rank:
    channel, their_end = socket_pair()
    resources.callback(channel.close)
    _, port = store_listener.getsockname()
    env = {**request.env, "MASTER_PORT": str(port)}
    with closing(their_end), output.open("wb") as file:
        descriptors = [their_end.fileno(), file.fileno(), store_listener.fileno()]
        template.send(msgspec.structs.replace(request, env=env), descriptors)
    pid = int(template.receive())
    _, listeners, _, _ = socket.recv_fds(channel, 1, maxfds=1)  # type: ignore[arg-type]  # the C class has `recvmsg` too
    if not listeners:
        printed = output.read_text(errors="replace")
        if printed:
            raise OutsideError(f"rank {number} has ended before its script began. It printed:\n{printed}")
        raise UnavailableError("a job needs Linux 5.7 or later, with seccomp notifications and a ptrace_scope below 2")
    resources.callback(os.close, listeners[0])
    rank = _Rank(number, template, pid, channel, listeners[0])
    resources.callback(rank.send_signal, signal.SIGKILL)
    return rank


class _Supervisor:
    """Answers the ranks of one attempt. Call `run` once."""

    def __init__(self, ranks: list[_Rank], workspace: Workspace, crash: Crash | None, timeout_seconds: int) -> None:
        self._ranks = ranks
        self._workspace = workspace
        self._crash = crash
        """None once it has struck."""
        self._timeout_seconds = timeout_seconds
        self._last_step_s = real_seconds()
        self._attempt = Attempt([RankLog() for _ in ranks], [[] for _ in ranks])
        self._poll = select.poll()
        self._handlers: dict[int, Callable[[], None]] = {}
        for rank in ranks:
            self._watch(rank.channel.fileno(), partial(self._read_records, rank))
            self._watch(rank.listener, partial(self._answer_file_call, rank))
            self._watch(rank.template.channel.fileno(), partial(self._read_status, rank))

    def run(self) -> Attempt:
        """Let the ranks run until a victim is held, strike, wait for the first rank to fail, and end the rest."""
        attempt = self._attempt
        crash = self._crash
        self._serve_until(lambda: bool(attempt.held_at) or self._is_over())
        if crash is not None and attempt.held_at:
            self._settle()
            self._strike(crash)
            self._serve_until(self._is_over)
        # Save the error before our own signals cause more. After a crash, the other ranks are expected to fail.
        error, failed_rank = (None, None) if attempt.held_at else (attempt.error, attempt.failed_rank)
        if not self._is_over():
            error = self._describe_hang()

        self._crash = None
        for number in (signal.SIGTERM, signal.SIGKILL):
            self._settle()
            for rank in self._ranks:
                rank.send_signal(number)
        while any(rank.status is None for rank in self._ranks):
            self._serve_once()
        while self._serve_once():  # the last records
            pass

        attempt.error = error
        attempt.failed_rank = failed_rank
        return attempt

    def _is_over(self) -> bool:
        """Return whether all ranks have finished, or one has failed."""
        statuses = [rank.status for rank in self._ranks]
        return any(statuses) or None not in statuses

    def _describe_hang(self) -> str:
        waiting = [rank for rank in self._ranks if rank.status is None]
        for rank in waiting:
            signal_thread(rank.pid, rank.pid, STACK_SIGNAL)
        self._settle()
        after_signal = " after the signal" if self._attempt.held_at else ""
        lines = [f"it neither steps nor exits{after_signal} for {self._timeout_seconds} s (`timeout_seconds`)"]
        for rank in waiting:
            _title, *frames = stack_file(self._workspace.temporary, rank.pid).read_text().splitlines() or [""]
            lines.append(f"rank {rank.number} has begun {counted(rank.steps, 'step')}, and is in:")
            lines += [frame for frame in frames if not any(word in frame for word in _OUR_FRAMES)][:_SHOWN_FRAMES]
        return "\n".join(lines)

    def _strike(self, crash: Crash) -> None:
        self._crash = None
        victims = self._ranks if crash.rank is None else [self._ranks[crash.rank]]
        if crash.signal is Signal.KILL:
            for rank in victims:
                rank.send_signal(signal.SIGKILL)
            return
        for rank in victims:
            rank.send_signal(signal.SIGTERM)
        for rank in victims:
            for release in rank.releases:
                with suppress(OSError):  # the signal has ended the rank
                    release()

    # Waiting

    def _watch(self, descriptor: int, handler: Callable[[], None]) -> None:
        self._poll.register(descriptor, select.POLLIN)
        self._handlers[descriptor] = handler

    def _serve_once(self) -> bool:
        """Handle what has arrived, or wait for a moment. Return whether anything had arrived."""
        events = self._poll.poll(_POLL_MS)
        for descriptor, mask in events:
            if mask & select.POLLIN:
                self._handlers[descriptor]()
            else:  # all processes of a filter have ended
                self._poll.unregister(descriptor)
        return bool(events)

    def _serve_until(self, is_done: Callable[[], bool]) -> None:
        """Serve the ranks until `is_done`, or until they hang."""
        self._last_step_s = real_seconds()
        while not is_done() and real_seconds() - self._last_step_s < self._timeout_seconds:
            self._serve_once()

    def _settle(self) -> None:
        """Serve the ranks until each has ended or waits."""
        deadline = real_seconds() + _MAX_SETTLE_SECONDS
        idle_polls = 0
        while idle_polls < _IDLE_POLLS and real_seconds() < deadline:
            if all(rank.status is not None for rank in self._ranks):
                return
            is_active = self._serve_once() or any(rank.is_running() for rank in self._ranks)
            idle_polls = 0 if is_active else idle_polls + 1

    # Messages from a rank

    def _read_status(self, rank: _Rank) -> None:
        rank.status = int(rank.template.receive())
        self._poll.unregister(rank.template.channel.fileno())
        if rank.status > 0:
            self._note_error(rank, f"exits with status {rank.status}")
        elif rank.status < 0:
            self._note_error(rank, f"dies of signal {-rank.status} ({signal.strsignal(-rank.status)})")

    def _note_error(self, rank: _Rank, description: str) -> None:
        if self._attempt.error is None:
            self._attempt.error = f"rank {rank.number} {description}"
            self._attempt.failed_rank = rank.number

    def _read_records(self, rank: _Rank) -> None:
        data = b""
        with suppress(ConnectionError):
            data = rank.channel.recv(_READ_BYTES)
        if not data:
            self._poll.unregister(rank.channel.fileno())
            return
        *lines, rank.unread = (rank.unread + data).split(b"\n")
        for record in map(_RECORDS.decode, lines):
            if isinstance(record, Waiting):
                point = Point(Position(rank.steps), is_exit=record.is_at_exit)
                self._pass_or_hold(rank, point, partial(self._allow_step, rank))
            elif isinstance(record, Raised):
                self._note_error(rank, f"raises {record.description}")
            else:
                self._attempt.logs[rank.number].add(record)

    def _allow_step(self, rank: _Rank) -> None:
        rank.steps += 1
        rank.changes = 0
        self._last_step_s = real_seconds()
        rank.channel.send(b"\n")

    def _answer_file_call(self, rank: _Rank) -> None:
        try:
            notification = notifications.receive(rank.listener)
        except FileNotFoundError:
            return
        answer = partial(notifications.respond, rank.listener, notification.cookie)
        try:
            call = file_calls.describe(notification)
        except OSError:
            with suppress(OSError):
                answer(run=False, error_number=errno.EBADF)
            return
        try:
            path = self._workspace.admit(call)
        except ForbiddenChangeError as error:
            rule = (
                f"rank {rank.number} was about to change {error}, and was stopped. Make the script write "
                "to a relative path that it does not resolve, or list the directory in `writable` if it holds no checkpoints"
            )
            raise ArgumentError("Job", rule) from None
        if path is None:
            with suppress(OSError):
                answer(run=True)
            return
        is_checkpoint = path.is_relative_to(self._workspace.checkpoints) and path != self._workspace.checkpoints
        change = FileChange(call.operation, self._workspace.shown(path), is_checkpoint, call.thread != rank.pid)
        point = Point(Position(rank.steps, rank.changes), change)
        rank.changes += 1
        self._pass_or_hold(rank, point, partial(answer, run=True))

    def _pass_or_hold(self, rank: _Rank, point: Point, release: Callable[[], object]) -> None:
        self._attempt.points[rank.number].append(point)
        crash = self._crash
        if crash is not None and crash.rank in (None, rank.number) and point.position.order >= crash.position.order:
            self._attempt.held_at.setdefault(rank.number, point)
            rank.releases.append(release)
            return
        with suppress(OSError):  # the rank has been killed
            release()
