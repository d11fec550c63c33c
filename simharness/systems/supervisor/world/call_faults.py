"""Inject faults at critical moments, between a process's decision and the resulting call.

Randomly timed faults rarely hit these short windows. `ProcessTable` therefore calls
`TargetedFaults.park` whenever a process yields a call other than a sleep. Depending on the call, we
may freeze the process so that its decision goes stale, crash it, or cut the power to the checkpoint
disk. Each fault is drawn only if the seed enables its kind. Probabilities are in parts per million
(ppm).

    kind                  strikes when                                      effect
    slow_publish          a checkpoint is visible but not yet durable       freeze
    stall_call            a scheduler call other than Find is to be sent    freeze
    call_past_deadline    that call has a deadline                          freeze
    freeze_before_settle  a commit relies on objects having ended           freeze
    freeze_mid_commit     any commit is under way                           freeze
    ckpt_cut_at_resolve   a commit names the checkpoint to resume from      power cut
    crash_at_call_commit  a commit authorises a Hold, Release or Requeue    crash

A *commit* appends a batch of events to the job's shared log, and `process.watch.batch` holds the
batch meanwhile. It is one `MemCommit` call, or several file calls. A draw is a hash of the seed and
an address string, so adding a draw affects no other, but changing an address changes existing runs.
"""

from typing import Final

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.processes import SimProcess
from simharness.systems.supervisor.world.world_state import WorldState

# The minimum and maximum durations of freezes.
_SHORT_FREEZE_NS: Final = (5 * NS_PER_S, 60 * NS_PER_S)
_SETTLE_FREEZE_NS: Final = (10 * NS_PER_S, 120 * NS_PER_S)
_COMMIT_FREEZE_NS: Final = (60 * NS_PER_S, 700 * NS_PER_S)
_SETTLING_EVENTS: Final = (ev.StopVerified, ev.OpenAuthorised, ev.CleanupCompleted, ev.Settled)
"""The events that rely on an earlier observation that objects have ended."""
_STALLABLE_CALLS: Final = (
    effects.Start,
    effects.Open,
    effects.Stop,
    effects.BoundedCall,
    effects.ClearBit,
    effects.Cessation,
)
"""All scheduler calls except Find."""
_FIRST_OF_COMMIT: Final = (effects.MemCommit, effects.FsWrite)
_DURING_COMMIT: Final = (effects.MemCommit, effects.FsSync, effects.FsLink, effects.FsSyncDir)

PAST_DEADLINE_PPM: Final = 250_000
STALL_PPM: Final = 150_000
STORM_STOP_PPM: Final = 600_000
SETTLE_PPM: Final = 400_000
CALL_COMMIT_PPM: Final = 300_000
MID_COMMIT_PPM: Final = 60_000
PUBLISH_PPM: Final = 400_000
RESOLVE_PPM: Final = 400_000


class TargetedFaults:
    """Draws and injects the targeted faults of one run, until `on` is set to False."""

    def __init__(self, state: WorldState, faults: ProcessFaults) -> None:
        self._state = state
        self._faults = faults
        self._draws = state.draws
        self._kinds = frozenset(state.profile.kinds)
        self._launch_storm = state.profile.seed_class == "launch_storm"
        self.on = True

    def park(self, process: SimProcess) -> None:
        """Possibly inject a fault before the call that `process` has just yielded is executed."""
        if not self.on:
            return
        call = process.call
        call_type = type(call)
        if not process.is_supervisor:
            if isinstance(call, effects.FsSyncDir) and call.fs == "checkpoint":
                # A trainer's new checkpoint is visible at this point, but not yet durable.
                self._maybe_freeze(process, "slow_publish", PUBLISH_PPM, _SHORT_FREEZE_NS)
            return
        if call_type in _STALLABLE_CALLS:
            if call_type is effects.BoundedCall:
                self._maybe_freeze(
                    process, "call_past_deadline", PAST_DEADLINE_PPM, _SHORT_FREEZE_NS, counter="stall_call"
                )
            is_storm_stop = self._launch_storm and call_type is effects.Stop
            self._maybe_freeze(process, "stall_call", STORM_STOP_PPM if is_storm_stop else STALL_PPM, _SHORT_FREEZE_NS)
            return
        batch = process.watch.batch
        if batch is None:
            return
        if call_type in _FIRST_OF_COMMIT:
            self._before_commit(process, batch)
        # The process has no body if `_before_commit` has just crashed it.
        if "freeze_mid_commit" in self._kinds and process.body is not None and call_type in _DURING_COMMIT:
            self._maybe_freeze(process, "freeze_mid_commit", MID_COMMIT_PPM, _COMMIT_FREEZE_NS)

    def _before_commit(self, process: SimProcess, batch: ev.Batch) -> None:
        address = f"{process.name}/{process.call_count}"
        for event in batch:
            if isinstance(event, _SETTLING_EVENTS):
                self._maybe_freeze(process, "freeze_before_settle", SETTLE_PPM, _SETTLE_FREEZE_NS)
            elif isinstance(event, ev.SubmissionAuthorised) and event.submission > 1:
                # The supervisor has just chosen a checkpoint to resume from, which must survive.
                if "ckpt_cut_at_resolve" in self._kinds and self._draws.ppm(RESOLVE_PPM, f"resolve/{address}"):
                    self._faults.cut("checkpoint")
            elif isinstance(event, ev.CallAuthorised):
                self._maybe_crash(process, address)

    def _maybe_crash(self, process: SimProcess, address: str) -> None:
        """Possibly crash a supervisor just before or just after it records a call's authorisation."""
        if "crash_at_call_commit" not in self._kinds or not self._draws.ppm(CALL_COMMIT_PPM, f"call_commit/{address}"):
            return
        after_commit = self._draws.below(2, f"call_commit_after/{address}") == 1
        if after_commit:
            process.crash_after = True
        else:
            self._faults.crash(process.pid, "crash_at_call_commit")

    def _maybe_freeze(
        self, process: SimProcess, kind: str, ppm: int, range_ns: tuple[int, int], *, counter: str | None = None
    ) -> None:
        """Freeze a process with probability `ppm`. The coverage `counter` defaults to the fault kind."""
        address = f"{process.name}/{process.call_count}"
        if kind in self._kinds and self._draws.ppm(ppm, f"{kind}/{address}"):
            for_ns = self._draws.span_ns(*range_ns, f"{kind}_ns/{address}")
            if process.is_supervisor:
                self._state.log_decision("freeze", process.pid, str(for_ns))
            process.freeze(self._state.now + for_ns, counter or kind)
