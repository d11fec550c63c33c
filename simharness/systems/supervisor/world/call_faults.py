"""Targeted faults: what may happen to a process just as it parks, where a call is decided and not yet sent."""

from typing import Final

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.processes import SimProcess
from simharness.systems.supervisor.world.world_state import WorldState

_SHORT: Final = (5 * NS_PER_S, 60 * NS_PER_S)
_SETTLE: Final = (10 * NS_PER_S, 120 * NS_PER_S)
_COMMIT: Final = (60 * NS_PER_S, 700 * NS_PER_S)
_SETTLING: Final = (ev.StopVerified, ev.OpenAuthorised, ev.CleanupCompleted, ev.Settled)
_DISTURBED: Final = (
    effects.Start,
    effects.Open,
    effects.Stop,
    effects.BoundedCall,
    effects.ClearBit,
    effects.Cessation,
)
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
_HALF: Final = 2


class TargetedFaults:
    """Draws the targeted faults of a seed. `on` is false in the quiet phase."""

    def __init__(self, state: WorldState, faults: ProcessFaults) -> None:
        self._state = state
        self._faults = faults
        self._draws = state.draws
        self._kinds = frozenset(state.profile.kinds)
        self._launch_storm = state.profile.seed_class == "launch_storm"
        self.on = True

    def park(self, process: SimProcess) -> None:
        """A supervisor or a trainer waits at a call."""
        if not self.on:
            return
        call = process.call
        kind = type(call)
        if not process.supervises:
            if isinstance(call, effects.FsSyncDir) and call.fs == "checkpoint":
                self._maybe_freeze(process, "slow_publish", PUBLISH_PPM, _SHORT)
            return
        if kind in _DISTURBED:
            if kind is effects.BoundedCall:
                self._maybe_freeze(process, "call_past_deadline", PAST_DEADLINE_PPM, _SHORT, counter="stall_call")
            storm = self._launch_storm and kind is effects.Stop
            self._maybe_freeze(process, "stall_call", STORM_STOP_PPM if storm else STALL_PPM, _SHORT)
            return
        batch = process.watch.batch
        if batch is None:
            return
        if kind in _FIRST_OF_COMMIT:
            self._before_commit(process, batch)
        if "freeze_mid_commit" in self._kinds and process.body is not None and kind in _DURING_COMMIT:
            self._maybe_freeze(process, "freeze_mid_commit", MID_COMMIT_PPM, _COMMIT)

    def _before_commit(self, process: SimProcess, batch: ev.Batch) -> None:
        kinds = self._kinds
        draws = self._draws
        address = f"{process.name}/{process.calls}"
        for event in batch:
            if isinstance(event, _SETTLING):
                self._maybe_freeze(process, "freeze_before_settle", SETTLE_PPM, _SETTLE)
            elif isinstance(event, ev.SubmissionAuthorised):
                if (
                    event.submission > 1
                    and "ckpt_cut_at_resolve" in kinds
                    and draws.ppm(RESOLVE_PPM, f"resolve/{address}")
                ):
                    self._faults.cut("checkpoint")
            elif (
                isinstance(event, ev.CallAuthorised)
                and "crash_at_call_commit" in kinds
                and draws.ppm(CALL_COMMIT_PPM, f"call_commit/{address}")
            ):
                if draws.below(_HALF, f"call_commit_after/{address}"):
                    process.crash_after = True
                else:
                    self._faults.crash(process.pid, "crash_at_call_commit")

    def _maybe_freeze(
        self, process: SimProcess, kind: str, ppm: int, span: tuple[int, int], *, counter: str | None = None
    ) -> None:
        address = f"{process.name}/{process.calls}"
        if kind in self._kinds and self._draws.ppm(ppm, f"{kind}/{address}"):
            for_ns = self._draws.span_ns(*span, f"{kind}_ns/{address}")
            if process.supervises:
                self._state.note("freeze", process.pid, str(for_ns))
            process.freeze(self._state.now + for_ns, counter or kind)
