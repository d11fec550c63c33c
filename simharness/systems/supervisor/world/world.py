"""The step loop that simulates one supervised job and its environment.

Every simulated process is a generator that is *parked* at the call it last yielded. A step moves
the clock and performs one schedule entry. Usually the entry executes a parked call and resumes its
process. An entry can also inject a fault, or let a *late call* (a scheduler call that a fault has
delayed) take effect, which we call *landing*. Some late calls have a *bound*, a time by which they
must either land or be lost.

A run has two phases. Faults occur in the main phase. In the *quiet phase* they stop, and the job
must finish (see `settling_phase.py`). `runner.py` drives a world directly, and `host.py` drives it
from the simulation engine.

For example, the entry `5000 run sup0` moves the clock by 5000 ns, has `Calls` execute the call at
which supervisor 0 is parked, and has `ProcessTable` resume it with the reply. Entries come from a
`ScheduleSource`, which either draws them or replays a list. An entry that is impossible when its
turn comes is skipped, so the minimiser can remove any entry from a schedule. Each step is hashed,
and a replay must produce the same hash as the drawn run.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, Bugs
from simharness.systems.supervisor.world import settling_phase
from simharness.systems.supervisor.world.call_faults import TargetedFaults
from simharness.systems.supervisor.world.calls import Calls
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.invariants import Invariant
from simharness.systems.supervisor.world.mode_chooser import ModeChooser
from simharness.systems.supervisor.world.params import WorldProfile
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.process_table import ProcessTable, subject_of
from simharness.systems.supervisor.world.processes import NEVER, SimProcess
from simharness.systems.supervisor.world.schedule import ScheduleEntry
from simharness.systems.supervisor.world.schedule_source import (
    JOB,
    Draws,
    ReplayedSchedule,
    ScheduleSource,
    SeededSchedule,
)
from simharness.systems.supervisor.world.scheduler_model import LateCall
from simharness.systems.supervisor.world.trace import RecordingChecker, TraceHash, readable
from simharness.systems.supervisor.world.world_state import WorldState

if TYPE_CHECKING:
    from simharness.systems.supervisor.backend import Act

_STEPS_AFTER_SETTLEMENT: Final = 150
"""A drawn main phase may end early, this many steps after the job's record is closed."""
_LAND_AT_BOUND_PPM: Final = 700_000
_APPENDING_CALLS: Final = (effects.MemCommit, effects.FsLink)
"""The calls that append a batch to the memory store and the file store, respectively."""
_IDLE: Final = ScheduleEntry(0, "idle")
_OK: Final = effects.Ok()

_StepTrace = tuple[str, str, str]
"""A step's actor, operation and reply. A plain tuple, because every step builds one."""

# Calls, grouped by the arguments that `describe` shows.
_SHOW_NO_ARGUMENTS: Final = frozenset({effects.Sleep, effects.AcquireLock, effects.FsList})
_SHOW_FILE_NAME: Final = frozenset({effects.FsRead, effects.FsWrite, effects.FsSync, effects.FsUnlink})
_SHOW_NEW_FILE_NAME: Final = frozenset({effects.FsLink, effects.FsRename})


class World:
    """One simulated run of a job.

    Call `step` until `done` is true. A driver with its own clock calls `next_dt`, `advance` and
    `act` instead, once each per step, because `next_dt` consumes a random draw. A `Violation` ends
    the run.

    Args:
        draws: Process draws, keyed draws and the schedule of the seed.
        profile: The seed's parameters.
        schedule: Replayed in place of the drawn schedule.
        bugs: The enabled planted bugs, fixed for the run.
        record: Keep trace records; `act` returns them.
        keep: Keep the schedule and a line for each step.
        causes: Collects a readable log of the run.
        skip: The invariants to ignore.
    """

    def __init__(
        self,
        draws: Draws,
        profile: WorldProfile,
        *,
        schedule: ReplayedSchedule | None = None,
        bugs: Bugs = NO_BUGS,
        record: bool = False,
        keep: bool = False,
        causes: CauseLog | None = None,
        skip: Iterable[str] = (),
    ) -> None:
        replaced_processes = () if schedule is None else schedule.replaced_processes()
        state = self.state = WorldState(draws, profile, bugs=bugs, record=record, causes=causes, skip=skip)

        # Shortcuts to parts of `state`, which never replaces these objects.
        self.checker = state.checker
        self.scheduler = state.scheduler
        self.ledger = state.ledger
        self.coverage = state.coverage
        self.by_pid = state.by_pid
        self.ready = state.ready

        self.calls = Calls(state, ModeChooser(state))
        faults = self.faults = ProcessFaults(state)
        self.targeted = TargetedFaults(state, faults)
        self.processes = ProcessTable(state, faults, self.targeted, self.calls, replaced_processes)
        self.schedule_source: ScheduleSource = SeededSchedule(draws.schedule()) if schedule is None else schedule
        self.steps = 0
        """The number of steps so far, in both phases."""
        self.quiet_steps = 0
        self.done = False
        self.jump_ns = 0
        """What remains of the clock jump that opens the quiet phase. No process runs until it is 0."""
        self.schedule: list[ScheduleEntry] | None = [] if keep else None
        """With `keep`, one entry per step of the main phase. Replaying them repeats the run."""
        self.lines: list[str] | None = [] if keep else None
        self._hash = TraceHash()
        self._recorder = self.checker if isinstance(self.checker, RecordingChecker) else None
        self._moved_ns = 0
        """How far the clock moved before the current step."""
        self.last_target = ""
        """The target of the last step."""
        self._tamper_step = profile.tamper_step if profile.tamper != "none" else None
        self._settled_step: int | None = None
        """The step of the main phase in which the job's record was closed."""
        self._handlers: dict[str, Callable[[str, str], bool]] = {
            "env": lambda obj, act: self.scheduler.act(obj, cast("Act", act)),
            "person": self.processes.act_now,
            "crash": lambda pid, _: faults.crash(pid),
            "drain": lambda pid, _: faults.drain(pid),
            "revoke": lambda pid, _: faults.revoke(pid),
            "thaw": lambda pid, _: faults.thaw(pid),
            "freeze": lambda pid, for_ns: faults.freeze(pid, int(for_ns)),
            "cut": lambda which, _: faults.cut(which),
        }
        """By schedule verb. Each takes the target and argument, and returns whether it could act."""
        if self.schedule_source.ended:  # an empty schedule has no step that could end it
            settling_phase.begin(self)

    @property
    def now(self) -> int:
        """The instant, in ns since the first tick."""
        return self.state.now

    @property
    def quiet(self) -> bool:
        """Whether the quiet phase has begun."""
        return self.state.quiet

    # --- the clock ---------------------------------------------------------------------------------------------------

    def next_dt(self) -> int:
        """Return how far to move the clock before the next step, stopping at any late call's bound."""
        move_ns = self.jump_ns
        if not move_ns:
            move_ns = self.schedule_source.move_ns()
            if self.schedule_source.drawn:  # if no process can continue then, jump to the next due time
                at_ns = self.state.now + move_ns
                # The process that ran last is often still ready, which saves scanning the others.
                if self.ready.get(self.last_target, NEVER) > at_ns:
                    earliest = min(self.ready.values(), default=NEVER)
                    if at_ns < earliest < NEVER:
                        move_ns = earliest - self.state.now
        if self.scheduler.late:
            bound = self.scheduler.earliest_bound_ns()
            if bound is not None and self.state.now + move_ns > bound:
                move_ns = bound - self.state.now
        return move_ns

    def advance(self, at_ns: int) -> None:
        """Set the clock, and apply the scheduler transitions and trainer exits that are now due."""
        move_ns = at_ns - self.state.now
        self._moved_ns = move_ns
        if not move_ns:
            return
        assert move_ns > 0, "time never goes back"
        self.state.now = at_ns
        if self.jump_ns:
            self.jump_ns = max(0, self.jump_ns - move_ns)
        elif not self.schedule_source.drawn:
            self.schedule_source.moved(move_ns)
        self.scheduler.advance(at_ns)
        exits = self.state.trainer_exits
        if exits:
            for pid, exit_ns in list(exits.items()):
                if exit_ns <= at_ns:
                    self.processes.exit(pid)

    def step(self) -> None:
        """Move the clock and perform one step."""
        self.advance(self.state.now + self.next_dt())
        self.act()

    def act(self) -> list[dict[str, Any]]:
        """Perform one step at the current time, and return its trace records if they are kept.

        A late call at its bound goes first, because the clock cannot move on until it is settled.
        Otherwise the step is idle during the quiet phase's clock jump, and else the schedule decides.

        Raises:
            Violation: If an invariant is broken.
        """
        assert not self.done, "the run is over"
        self.steps += 1
        if self.steps == self._tamper_step:
            self.faults.tamper()
        late = self.scheduler.at_bound() if self.scheduler.late else None
        if late is not None:
            entry = self._choose_fate(late)
        elif self.jump_ns:
            entry = _IDLE
        else:
            now = self.state.now
            landing = self.scheduler.landing() if self.scheduler.late else []
            runnable = [pid for pid, ready_ns in self.ready.items() if ready_ns <= now]
            entry = self.schedule_source.entry(landing, runnable) or _IDLE

        # Save the entry before performing it, so that the schedule includes a step that raises.
        if self.schedule is not None and not self.state.quiet:
            self.schedule.append(entry._replace(dt_ns=self._moved_ns))
        self.last_target = entry.target
        if late is not None:
            actor, op, reply = self._settle_late(late, entry.arg)
        elif entry.verb == "run":
            actor, op, reply = self._run_process(entry.target, entry.arg or None)
        else:
            actor, op, reply = self._perform_entry(entry)

        self._hash.add(f"{self.steps} {self.state.now} {actor} {op} {reply}")
        if self.lines is not None:
            self.lines.append(readable(self.steps, self.state.now, actor, op, reply))
        self._after_step()

        recorder = self._recorder
        if recorder is None:
            return []
        recorder.note("Step", step=self.steps, actor=actor, op=op, reply=reply)
        records = recorder.take()
        if self.state.causes is not None:
            self.state.causes.add(self.steps, self.state.now, actor, records)
        return records

    def trace_hash(self) -> str:
        """Return the hash of all steps so far."""
        return self._hash.hexdigest()

    def snapshot(self) -> dict[str, Any]:
        """Return the job's state, scheduler objects, parked calls and coverage counters as JSON values."""
        objects = [
            msgspec.to_builtins(job_object) for job_object in self.scheduler.backend.objects if job_object.job == JOB
        ]
        parked = {pid: describe(process.call) for pid, process in self.by_pid.items() if process.call is not None}
        return {
            "step": self.steps,
            "world_ns": self.state.now,
            "quiet": self.state.quiet,
            "record": msgspec.to_builtins(self.ledger.state),
            "objects": objects,
            "parked": parked,
            "late": [late.late_id for late in self.scheduler.late],
            "counters": sorted(self.coverage),
        }

    def _choose_fate(self, late: LateCall) -> ScheduleEntry:
        """Decide whether a late call that has reached its bound lands or is lost."""
        fate = None if self.jump_ns else self.schedule_source.bound(late.late_id)
        if fate is None:
            fate = "land" if self.state.draws.ppm(_LAND_AT_BOUND_PPM, f"bound/{late.late_id}") else "lose"
        return ScheduleEntry(0, "late", late.late_id, fate)

    def _after_step(self) -> None:
        """Begin the quiet phase or end the run, if the current phase is over."""
        if self.state.quiet:
            self.quiet_steps += 1
            awaited = "the clock's jump" if self.jump_ns else settling_phase.missing(self.state)
            if awaited is None:
                self.done = True
            elif self.quiet_steps >= settling_phase.bound(self.state):
                self.checker.fail(
                    Invariant.LIVENESS, f"after {self.quiet_steps} quiet steps the run still waits for {awaited}"
                )
                self.done = True
            return

        if self._settled_step is None and self.checker.settled:
            self._settled_step = self.steps
        if not self.schedule_source.drawn:
            main_phase_is_over = self.schedule_source.ended
        elif self.steps >= self.state.profile.steps:
            main_phase_is_over = True
        elif self._settled_step is None or self.scheduler.late:
            main_phase_is_over = False
        else:
            main_phase_is_over = self.steps - self._settled_step >= _STEPS_AFTER_SETTLEMENT
        if main_phase_is_over:
            settling_phase.begin(self)

    # --- one step ----------------------------------------------------------------------------------------------------

    def _perform_entry(self, entry: ScheduleEntry) -> _StepTrace:
        """Perform an entry with any verb but `run`, or skip it if it is not possible right now."""
        verb = entry.verb
        target = entry.target
        arg = entry.arg
        if verb == "reply":
            return self._run_process(target, None)
        if verb == "late":
            late = self.scheduler.find_late(target)
            if late is not None:
                return self._settle_late(late, arg)
        handler = self._handlers.get(verb)
        done = handler is not None and handler(target, arg)
        return verb, f"{target} {arg}".strip(), "done" if done else "skipped"

    def _settle_late(self, late: LateCall, fate: str) -> _StepTrace:
        self.scheduler.settle_late(late, land=fate == "land")
        return "late", late.late_id, fate

    def _run_process(self, pid: str, mode: str | None) -> _StepTrace:
        """Execute a process's parked call, and resume the process until it yields again.

        `mode` is the fault mode that the schedule prescribes for the call, or None to draw one. A
        process without a `body` has not started or has crashed, and spends this step on starting.
        """
        process = self.by_pid.get(pid)
        if process is None or self.ready[pid] > self.state.now or process.ending is not None:
            return pid, "", "skipped"
        if process.body is None:
            self.processes.start(process)
            return pid, "begins", process.name
        if process.stalled is not None:
            self.coverage.add(process.stalled)
            process.stalled = None
        call = process.call
        if type(call) is effects.Sleep:  # Fast path: half of all steps are sleeps, which cannot fail.
            self.processes.resume(process, _OK)
            return pid, "Sleep", "Ok"
        if type(call) is effects.Find:
            return self._run_find(process, call, mode)
        reply = self._execute(process, mode)
        if process.crash_after and isinstance(call, _APPENDING_CALLS):
            self.faults.crash(pid, "crash_at_call_commit")
            return pid, describe(call), "crash"
        self.processes.resume(process, reply)
        return pid, describe(call), type(reply).__name__

    def _run_find(self, process: SimProcess, call: effects.Find, mode: str | None) -> _StepTrace:
        """Run a Find (a scheduler listing), the only call whose reply can be delayed.

        A delayed Find takes two steps. The first executes it and stores the listing in
        `process.reply`. The second delivers that listing, which may be out of date by then.
        """
        reply = process.reply
        if reply is not None:
            process.reply = None
            self.coverage.add("find_reply_late")
        else:
            reply = self._execute(process, mode)
            delay_ns = self.calls.modes.reply_delay_ns(process, reply, mode)
            if delay_ns:
                process.reply = reply
                process.sleep_until(self.state.now + delay_ns)
                return process.pid, describe(call), "late reply"

        # The checks judge a process by what it has been told, so report the reply on delivery.
        is_current = self.state.is_current_find(process, call)
        if type(reply) is effects.Found:
            listed = [view.obj for view in reply.views]
            self.checker.found(process.name, listed)
            if is_current:
                self.state.questions.answered(process.name, listed, self.ledger.state, self.state.now)
        elif is_current:
            self.state.questions.unanswered(self.ledger.state, self.state.now)
        self.processes.resume(process, reply)
        return process.pid, describe(call), type(reply).__name__

    def _execute(self, process: SimProcess, mode: str | None) -> Any:
        """Execute the parked call, and report it to the liveness checks."""
        state = self.state
        call = process.call
        state.questions.executed(process.name, call, state.now)
        is_judged = process.is_supervisor and not self.ledger.tampered
        if is_judged:
            state.progress.on_call(call, self.ledger.state, state.now)
        reply = self.calls.execute(process, mode)
        if is_judged and type(call) is effects.Find:
            state.progress.on_find(process.name, self.ledger.state, state.now, answered=type(reply) is effects.Found)
        return reply


def describe(call: Any) -> str:
    """Format a call for the trace. The text is hashed, so even its trailing spaces matter."""
    kind = type(call)
    name = kind.__name__
    if kind in _SHOW_NO_ARGUMENTS:
        return name
    if kind is effects.FsSyncDir:
        return f"FsSyncDir {call.fs} "
    if kind is effects.MemRead:
        return f"MemRead {call.have}"
    if kind in _SHOW_FILE_NAME:
        return f"{name} {call.fs} {call.name}"
    if kind in _SHOW_NEW_FILE_NAME:
        return f"{name} {call.fs} {call.new}"
    if kind is effects.MemCommit:
        return f"MemCommit {call.expected} {' '.join([ev.kind_of(event) for event in call.batch])}"
    if kind is effects.BoundedCall:
        return f"{call.kind} {call.obj}"
    return f"{name} {subject_of(call)}"
