"""The process of a stage. Its worker is a real process too, so that the stage sees real exits."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from simharness.live.channel import SetupCommand, StartCommand
from simharness.live.peer import PeerProcess, peer_declaration
from simharness.simulator.hosts.host import ScheduleTimer
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.faults.notices import WorkerExited
from simharness.simulator.scenario.faults.peers import WorkerExit
from simharness.systems.swim.stage.host import EXIT

_SCRIPT: Final = Path(__file__).with_name("worker.py")


class StageProcess(PeerProcess):
    """Runs a real worker process for the stage, which ends when the script or the timeline says so.

    If the stage's configuration has no `subprocess`, a worker is still started, so that a worker exit in the timeline ends a real
    process.
    """

    def __init__(self, setup: SetupCommand, start_command: StartCommand, out_fd: int, kind: Kind) -> None:
        super().__init__(setup, start_command, out_fd, kind)
        self._script: dict[str, Any] | None = peer_declaration(setup).kind_config.get("subprocess")
        self._worker: subprocess.Popen[bytes] | None = None
        self._exit: WorkerExited | None = None

    def _start(self) -> None:
        super()._start()
        for mutation in self._timeline:
            if (
                isinstance(mutation, WorkerExit)
                and mutation.peer == self.id
                and mutation.at_ns >= self._start_command.instance_start_ns
            ):
                worker_exit = WorkerExited(mutation.reason, mutation.status_code, mutation.signal)
                self.at(mutation.at_ns, self._end_worker, mutation.at_ns, worker_exit)
        if self._script is None:
            self._spawn()

    def record_host_event(self, event: dict[str, Any], now_ns: int) -> None:
        """Record an event. If it names the worker process, insert the real process id."""
        if event["kind"] == "SubprocessSpawned":
            self._spawn()
        if "pid" in event and self._worker is not None:
            event = event | {"pid": self._worker.pid}
        super().record_host_event(event, now_ns)

    def schedule(self, timer: ScheduleTimer) -> None:
        """Set a timer. The scripted exit is not a timer of the host here: it ends the real worker."""
        if timer.token != EXIT:
            super().schedule(timer)
            return
        script = self._script
        assert script is not None, "a stage without a script has no worker that exits by itself"
        worker_exit = WorkerExited(script["exit_reason"], script.get("exit_code"), script.get("exit_signal"))
        self.at(timer.at_ns, self._end_worker, timer.at_ns, worker_exit)

    def _spawn(self) -> None:
        command = [sys.executable, "-I", "-S", str(_SCRIPT)]
        # Not a `ChildProcess`: the worker must stay in the group of its stage, so that a kill of the stage includes it.
        self._worker = worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: S603  # our own script
        assert worker.stdout is not None
        self._loop.add_reader(
            worker.stdout.fileno(), self._worker_ended, worker
        )  # the pipe closes when the worker ends

    def _end_worker(self, due_ns: int, worker_exit: WorkerExited) -> None:
        """End the worker in this way, unless its end has begun."""
        worker = self._worker
        if worker is None or self._exit is not None or self.ended(self.time_at_least(due_ns)):
            return
        self._exit = worker_exit
        order = f"code {worker_exit.status_code or 0}" if worker_exit.signal is None else f"signal {worker_exit.signal}"
        assert worker.stdin is not None
        with suppress(BrokenPipeError):  # it has already ended
            os.write(worker.stdin.fileno(), order.encode() + b"\n")

    def _worker_ended(self, worker: subprocess.Popen[bytes]) -> None:
        """Report the end of the worker to the stage, with the reason if its end was intended."""
        assert worker.stdout is not None
        self._loop.remove_reader(worker.stdout.fileno())
        code = worker.wait()
        killed = WorkerExited(f"signal {-code}", None, -code)
        self.deliver(self._exit or (killed if code < 0 else WorkerExited(f"exit code {code}", code, None)), self.now())

    def _send_last_reports(self) -> None:
        super()._send_last_reports()
        if self._worker is not None and self._worker.poll() is None:
            assert self._worker.stdout is not None
            self._loop.remove_reader(self._worker.stdout.fileno())
            self._worker.kill()
            self._worker.wait()
