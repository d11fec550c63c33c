"""Spawn, resume and end the processes of a simulated supervisor run.

A process is a generator that yields calls, and each start of it is an *incarnation*. `World`
decides which process runs next. It calls `start` if the process has no incarnation. Otherwise it
executes the pending call and passes the reply to `resume`.

The processes are the supervisors (`sup0`, ...), the operator (`person`), and those in `actors.py`.
Their spawn order matters, because the random schedule picks a process by index.

`env` makes the batch scheduler's decisions and `chaos` injects faults. `sweeper` and `pruner` clean
up after the job. A *trainer* is the job's own process, one for each time that the scheduler runs it.

There are three ways for an incarnation to end:

- After a crash or a graceful shutdown, the process stays in the table and starts again later.
- After any other return it stays too, with its `ending` set, and is no longer runnable.
- `finish` removes it from both `by_pid` and `ready`, which must always have the same keys.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.operator_commands import declare
from simharness.systems.supervisor.process import Ending, supervisor
from simharness.systems.supervisor.record_transitions import Illegal
from simharness.systems.supervisor.world.actors import chaos, env, pruner, sweeper, trainer
from simharness.systems.supervisor.world.call_faults import TargetedFaults
from simharness.systems.supervisor.world.calls import Calls, UnknownCallError
from simharness.systems.supervisor.world.invariants import Invariant
from simharness.systems.supervisor.world.operator import Operator
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.processes import Body, SimContext, SimProcess
from simharness.systems.supervisor.world.world_state import BACKEND_CALLS, WorldState

_RESTART_DELAY_RANGE_NS: Final = (5 * NS_PER_S, 60 * NS_PER_S)


class ProcessTable:
    """Manages the processes in `WorldState.by_pid`.

    The constructor declares the job in its record and spawns all processes except the trainers,
    which start whenever the scheduler runs the job.

    Args:
        state: The state of the run.
        faults: Faults that can occur at any time.
        targeted: Faults that occur when a process waits at a call.
        calls: Executes the calls.
        replaced_processes: Processes that the schedule replaces by entries. They are not started.
    """

    def __init__(
        self,
        state: WorldState,
        faults: ProcessFaults,
        targeted: TargetedFaults,
        calls: Calls,
        replaced_processes: Sequence[str] = (),
    ) -> None:
        self._state = state
        self._faults = faults
        self._targeted = targeted
        self._calls = calls
        self._operator = Operator(state)
        state.scheduler.execution = self._on_execution_changed
        self._inline_process = SimProcess("visitor", lambda _process: _empty_body(), state.draws.process, {})
        """The identity under which `inline` commits. It is never scheduled."""
        self._declare_job()
        for number in range(state.profile.supervisors):
            self._spawn(f"sup{number}", self._supervisor_body)
        for pid, body in (("env", self._env_body), ("person", self._operator_body), ("chaos", self._chaos_body)):
            if pid not in replaced_processes:
                self._spawn(pid, body)
        self._spawn("sweeper", lambda _process: sweeper(state))
        if state.profile.store == "file":
            self._spawn("pruner", lambda _process: pruner(state))

    # --- spawning ----------------------------------------------------------------------------------------------------

    def _spawn(self, pid: str, body: Callable[[SimProcess], Body]) -> None:
        """Put a process into the world; its first incarnation begins at its first step."""
        self._state.by_pid[pid] = SimProcess(pid, body, self._state.draws.process, self._state.ready)

    def respawn(self, pid: str) -> None:
        """Restart `env` or `person`, or spawn it if it is missing. It becomes the last in spawn order."""
        process = self._state.by_pid.pop(pid, None)
        if process is None:
            self._spawn(pid, self._env_body if pid == "env" else self._operator_body)
        else:
            del self._state.ready[pid]
            process.stop(self._state.now)
            process.ending = None
            self._state.by_pid[pid] = process

    def finish(self, pid: str) -> None:
        """End a process for good, if there is one."""
        process = self._state.by_pid.pop(pid, None)
        if process is not None:
            process.finish("over")
            del self._state.ready[pid]

    def _supervisor_body(self, process: SimProcess) -> Body:
        context = SimContext(process, self._state.clock, self._state.lock)
        return supervisor(context, self._state.store_of(process), self._state.bugs)

    def _env_body(self, process: SimProcess) -> Body:
        return env(self._state, process.stream, quiet=self._state.quiet)

    def _operator_body(self, process: SimProcess) -> Body:
        return self._operator.live(process)

    def _chaos_body(self, process: SimProcess) -> Body:
        return chaos(self._state, self._faults, process.stream)

    def _declare_job(self) -> None:
        """Write the record's first batch, before any process starts."""
        process = self._inline_process
        process.begin()
        store = self._state.store_of(process)
        reply = self.inline(process, store.commit(0, declare(self._state.spec), f"{process.name}#1"))
        assert isinstance(reply, effects.Committed)

    def act_now(self, action: str, question_id: str) -> bool:
        """Perform a schedule's `person` entry within this step, and return whether it was committed."""
        process = self._inline_process
        process.begin()
        return bool(self.inline(process, self._operator.act_now(process, action, question_id)))

    def inline(self, process: SimProcess, body: Body) -> Any:
        """Run `body` to completion without faults. Return its result, or None if it tries to sleep."""
        reply: Any = None
        while True:
            try:
                call = body.send(reply)
            except StopIteration as stop:
                return stop.value
            if type(call) is effects.Sleep:
                body.close()
                return None
            process.call = call
            reply = self._calls.execute(process, "ok")

    # --- trainers ----------------------------------------------------------------------------------------------------

    def _on_execution_changed(self, obj: str, runs: int, *, begins: bool) -> None:
        """Spawn a trainer when an execution begins, and schedule its exit when the execution ends."""
        pid = f"trainer:{obj}:{runs}"
        if begins:
            self._spawn(pid, lambda process: trainer(self._state, process))
            self._state.scheduler.living_trainers.add(pid)
            self._state.checker.trainer(pid, alive=True)
        elif pid in self._state.scheduler.living_trainers:
            linger_ns = self._state.draws.span_ns(0, self._state.profile.linger_ns, f"linger/{pid}")
            self._state.trainer_exits[pid] = self._state.now + linger_ns
            if linger_ns == 0:
                self.exit(pid)

    def exit(self, pid: str) -> None:
        """End a trainer whose exit time has come."""
        del self._state.trainer_exits[pid]
        self.finish(pid)
        self._state.scheduler.living_trainers.discard(pid)
        self._state.checker.trainer(pid, alive=False)

    # --- running -----------------------------------------------------------------------------------------------------

    def start(self, process: SimProcess) -> None:
        """Begin the next incarnation of a process."""
        process.begin()
        process.sleep_until(self._state.now)
        self.resume(process, None)

    def resume(self, process: SimProcess, reply: Any) -> None:
        """Send a process its reply, and run it until it yields the next call or returns."""
        body = process.body
        assert body is not None
        try:
            call = body.send(reply)
        except StopIteration as stop:
            self._on_return(process, stop.value)
            return
        except Illegal as illegal:
            message = f"{process.name} reads a record that does not fold: {illegal.rule}"
            raise self._state.checker.broken(Invariant.BATCHES_ARE_LEGAL, message) from None
        process.call = call
        process.call_count += 1
        if type(call) is effects.Sleep:
            process.sleep_until(call.until_ns)
            return
        if type(call) not in self._calls.kinds:
            raise UnknownCallError(f"{process.name} yields {call!r}, which is not a seam call")
        process.sleep_until(self._state.now)
        if process.is_supervisor and isinstance(call, BACKEND_CALLS):
            self._state.checker.issued(process.name, call.version, type(call).__name__, subject_of(call))
        self._targeted.park(process)

    def _on_return(self, process: SimProcess, ending: object) -> None:
        """Handle a process that returned. Only a gracefully stopped (drained) supervisor restarts."""
        self._state.lock.release(process.name)
        if ending is Ending.DRAINED:
            self._state.coverage.add("drain")
            process.stop(self._state.now + self._state.draws.span_ns(*_RESTART_DELAY_RANGE_NS, f"back/{process.name}"))
        else:
            process.finish(str(ending))


def subject_of(call: effects.BackendCall) -> str:
    """Return the attempt or object that a scheduler call refers to, or "" for a Find."""
    if isinstance(call, effects.Start):
        return f"{call.submission}/{call.attempt}"
    return "" if isinstance(call, effects.Find) else call.obj


def _empty_body() -> Body:
    """Return a generator that finishes immediately."""
    yield from ()
