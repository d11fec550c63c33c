"""Choose what goes wrong with each call of a simulated supervisor.

`Calls` asks for a call's *fault mode*, such as `ok`, `refused` or `reply_lost`, and then applies it.
An *operation* is the call's name in the tables of `fault_modes.py`, such as "Start" or "MemCommit".
The first of these sources that applies decides:

1. The schedule entry, as in `0 run sup0 refused`. A mode that does not fit the call counts as `ok`.
2. The lasting fault, which makes one operation fail every time.
3. A random draw, at the operation's fault rate in parts per million (ppm).

A draw is a hash of the process's name and call number, so asking twice gives the same mode. Faults
that the schedule did not prescribe are logged as schedule entries, for the minimiser.
"""

from typing import Any, Final

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.world.fault_modes import CLASSES, OUTAGE_NS, POSSIBLE_MODES, call_faults
from simharness.systems.supervisor.world.params import lasting_fault
from simharness.systems.supervisor.world.processes import SimProcess
from simharness.systems.supervisor.world.world_state import WorldState

_REPLY_DELAY_RANGE_NS: Final = (1 * NS_PER_S, 40 * NS_PER_S)


class ModeChooser:
    """The call faults of one run. Scripted runs may change `faults` and `lasting` between steps."""

    def __init__(self, state: WorldState) -> None:
        profile = state.profile
        self._draws = state.draws
        self._scheduler = state.scheduler
        self._log_decision = state.log_decision
        self.faults = call_faults(frozenset(profile.kinds), CLASSES[profile.seed_class], profile.rate_ppm)
        """The rate and modes of random faults, by operation. The key "outage" has the rate of outages."""
        self.lasting = lasting_fault(state.draws, profile)
        """The operation that fails every time, if any."""

    def stop_faults(self) -> None:
        """Turn off all faults except those that a schedule prescribes."""
        self.faults = {}
        self.lasting = None

    def mode_of(self, process: SimProcess, operation: str, scheduled_mode: str | None) -> str:
        """Return the fault mode of a process's pending call. Only supervisors get random faults."""
        if scheduled_mode is not None:
            return scheduled_mode if scheduled_mode in POSSIBLE_MODES.get(operation, ()) else "ok"
        if not process.is_supervisor:
            return "ok"
        lasting = self.lasting
        if lasting is not None and lasting.call == operation and self._scheduler.now >= lasting.since_ns:
            self._log_decision("run", process.pid, lasting.mode)
            return lasting.mode
        faults = self.faults.get(operation)
        if faults is None:
            return "ok"
        # Of 64 random bits, the upper half decides whether a fault strikes and the lower half which.
        bits = self._draws.key(f"mode/{process.name}/{process.call_count}")
        roll_ppm = ((bits >> 32) * PPM) >> 32
        if roll_ppm < PPM - faults.ppm:
            return "ok"
        mode_index = ((bits & 0xFFFFFFFF) * len(faults.modes)) >> 32
        mode = faults.modes[mode_index]
        self._log_decision("run", process.pid, mode)
        return mode

    def reply_delay_ns(self, process: SimProcess, reply: Any, mode: str | None) -> int:
        """Return how long to delay the reply to a Find, or 0 to deliver it immediately."""
        if not process.is_supervisor or not isinstance(reply, effects.Found):
            return 0
        if self.mode_of(process, "Find", mode) != "reply_late":
            return 0
        return self._draws.span_ns(*_REPLY_DELAY_RANGE_NS, f"reply/{process.name}/{process.call_count}")

    def hits_outage(self, process: SimProcess) -> bool:
        """Return whether a Find (a scheduler listing) fails because of an outage, whatever its mode.

        There is one draw per period of `OUTAGE_NS`, so all Finds in that period share its result.
        """
        outages = self.faults.get("outage")
        if outages is None or not self._draws.ppm(outages.ppm, f"outage/{self._scheduler.now // OUTAGE_NS}"):
            return False
        self._log_decision("run", process.pid, "fails")
        return True
