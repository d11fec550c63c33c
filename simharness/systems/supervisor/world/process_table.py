"""The processes of a run: how they are spawned, go on and end."""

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
from simharness.systems.supervisor.world.operator import Operator
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.processes import Body, SimProcess, Surroundings
from simharness.systems.supervisor.world.world_state import BACKEND_CALLS, WorldState

_BACK: Final = (5 * NS_PER_S, 60 * NS_PER_S)


class ProcessTable:
    """Spawns, resumes and ends processes.

    Args:
        state: The state of the run.
        faults: Faults that can occur at any time.
        targeted: Faults that occur when a process waits at a call.
        calls: Executes the calls.
        own_forms: Processes that the schedule replaces by entries. They are not started.
    """

    def __init__(
        self,
        state: WorldState,
        faults: ProcessFaults,
        targeted: TargetedFaults,
        calls: Calls,
        own_forms: Sequence[str] = (),
    ) -> None:
        self._state = state
        self._faults = faults
        self._targeted = targeted
        self._calls = calls
        self._operator = Operator(state)
        state.scheduler.execution = self._execution
        self._declare()
        for number in range(state.profile.supervisors):
            self._spawn(f"sup{number}", self._supervisor)
        for pid, body in (("env", self._env), ("person", self._live), ("chaos", self._chaos)):
            if pid not in own_forms:
                self._spawn(pid, body)
        self._spawn("sweeper", lambda _process: sweeper(state))
        if state.profile.store == "file":
            self._spawn("pruner", lambda _process: pruner(state))

    # --- spawning ----------------------------------------------------------------------------------------------------

    def _spawn(self, pid: str, body: Callable[[SimProcess], Body]) -> None:
        """Put a process into the world; its first incarnation begins at its first step."""
        self._state.by_pid[pid] = SimProcess(pid, body, self._state.draws.process, self._state.ready)

    def respawn(self, pid: str) -> None:
        """Start the next incarnation of a process, as the last in spawn order, even if the process did not exist."""
        process = self._state.by_pid.pop(pid, None)
        if process is None:
            self._spawn(pid, self._env if pid == "env" else self._live)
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

    def _supervisor(self, process: SimProcess) -> Body:
        context = Surroundings(process, self._state.clock, self._state.lock)
        return supervisor(context, self._state.store_of(process), self._state.bugs)

    def _env(self, process: SimProcess) -> Body:
        return env(self._state, process.stream, quiet=self._state.quiet)

    def _live(self, process: SimProcess) -> Body:
        return self._operator.live(process)

    def _chaos(self, process: SimProcess) -> Body:
        return chaos(self._state, self._faults, process.stream)

    def _declare(self) -> None:
        """Write the record's first batch, before any process starts."""
        process = self._visitor = SimProcess("visitor", lambda _process: _nobody(), self._state.draws.process, {})
        process.begin()
        store = self._state.store_of(process)
        reply = self.inline(process, store.commit(0, declare(self._state.spec), f"{process.name}#1"))
        assert isinstance(reply, effects.Committed)

    def at_once(self, what: str, escalation: str) -> bool:
        """Let the operator act now, as an entry of a schedule asks."""
        process = self._visitor
        process.begin()
        return bool(self.inline(process, self._operator.at_once(process, what, escalation)))

    def inline(self, process: SimProcess, body: Body) -> Any:
        """Run a process to its end at this instant, undisturbed; return its result, or None if it wants to wait."""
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

    def _execution(self, obj: str, runs: int, begins: bool) -> None:  # noqa: FBT001  # a callback has no keywords
        """An execution begins: its trainer is there at once. One ends: its trainer lingers for a drawn while."""
        pid = f"trainer:{obj}:{runs}"
        if begins:
            self._spawn(pid, lambda process: trainer(self._state, process))
            self._state.scheduler.living_trainers.add(pid)
            self._state.checker.trainer(pid, alive=True)
        elif pid in self._state.scheduler.living_trainers:
            self._state.exits[pid] = self._state.now + self._state.draws.span_ns(
                0, self._state.profile.linger_ns, f"linger/{pid}"
            )
            if self._state.exits[pid] <= self._state.now:
                self.exit(pid)

    def exit(self, pid: str) -> None:
        """A trainer exits."""
        del self._state.exits[pid]
        self.finish(pid)
        self._state.scheduler.living_trainers.discard(pid)
        self._state.checker.trainer(pid, alive=False)

    # --- going on ----------------------------------------------------------------------------------------------------

    def start(self, process: SimProcess) -> None:
        """Begin the next incarnation of a process."""
        process.begin()
        process.sleep_until(self._state.now)
        self.resume(process, None)

    def resume(self, process: SimProcess, reply: Any) -> None:
        """Give a process the reply to its parked call; it runs to its next call or to its end."""
        body = process.body
        assert body is not None
        try:
            call = body.send(reply)
        except StopIteration as stop:
            self._ended(process, stop.value)
            return
        except Illegal as illegal:
            message = f"{process.name} reads a record that does not fold: {illegal.rule}"
            raise self._state.checker.broken("9", message) from None
        process.call = call
        process.calls += 1
        if type(call) is effects.Sleep:
            process.sleep_until(call.until_ns)
            return
        if type(call) not in self._calls.kinds:
            raise UnknownCallError(f"{process.name} yields {call!r}, which is not a seam call")
        process.sleep_until(self._state.now)
        if process.supervises and isinstance(call, BACKEND_CALLS):
            self._state.checker.issued(process.name, call.version, type(call).__name__, subject_of(call))
        self._targeted.park(process)

    def _ended(self, process: SimProcess, ending: object) -> None:
        """A process has returned: a drained supervisor starts again, any other process has finished."""
        self._state.lock.release(process.name)
        if ending is Ending.DRAINED:
            self._state.seen.add("drain")
            process.stop(self._state.now + self._state.draws.span_ns(*_BACK, f"back/{process.name}"))
        else:
            process.finish(str(ending))


def subject_of(call: effects.BackendCall) -> str:
    """Return what a backend call is about: attempt or object; empty for a Find."""
    if isinstance(call, effects.Start):
        return f"{call.submission}/{call.attempt}"
    return "" if isinstance(call, effects.Find) else call.obj


def _nobody() -> Body:
    return
    yield
