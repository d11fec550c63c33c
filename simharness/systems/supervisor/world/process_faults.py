"""Inject faults into the processes and disks of a simulated supervisor run.

These are crashes, graceful shutdowns, freezes, lost locks, power cuts and corruption of the job's
record (its event log). This module applies a fault. The decision to inject it comes from the
`chaos` actor, from `TargetedFaults`, or from `World`, which follows the schedule and the profile.
"""

from typing import Final

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.store.codec import TOMBSTONE, chain, decode_entry, encode_entry, version_of
from simharness.systems.supervisor.world.calls import checkpoint_steps
from simharness.systems.supervisor.world.files import Files, batches_of
from simharness.systems.supervisor.world.world_state import BACKEND_CALLS, WorldState

_RESTART_DELAY_RANGE_NS: Final = (2 * NS_PER_S, 60 * NS_PER_S)
_SENT_BEFORE_CRASH_PPM: Final = 500_000
_MIN_BATCHES_TO_TAMPER: Final = 3


class ProcessFaults:
    """Applies faults to a world.

    A method that returns a bool reports whether the fault was possible. An impossible fault, such
    as crashing a process that is already down, changes nothing.
    """

    def __init__(self, state: WorldState) -> None:
        self._state = state

    def living_supervisors(self) -> list[str]:
        """Return the pids of the supervisors that are up."""
        return [
            pid for pid, process in self._state.by_pid.items() if process.is_supervisor and process.body is not None
        ]

    def _log_fault(self, fault: str, *entry: str) -> None:
        """Log a fault, along with the words of the schedule entry that would reproduce it, if any."""
        if self._state.causes is not None:
            self._state.causes.faults.append(fault)
            if entry:
                self._state.log_decision(*entry)

    def crash(self, pid: str, counter: str = "crash") -> bool:
        """Kill a process and schedule its restart. `counter` is an extra coverage counter to hit.

        A pending scheduler call may already have been sent, so it can still take effect. A pending
        storage call never does.
        """
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None:
            return False
        call = process.call
        address = f"{process.name}/{process.call_count}"
        if (
            isinstance(call, BACKEND_CALLS)
            and not isinstance(call, effects.Find)
            and self._state.draws.ppm(_SENT_BEFORE_CRASH_PPM, f"crash_effect/{address}")
        ):
            self._state.scheduler.call(call, "ok", address)
        if isinstance(call, effects.Find) and self._state.is_current_find(process, call):
            self._state.questions.unanswered(self._state.ledger.state, self._state.now)
        self._state.coverage.update(("crash", counter))
        self._log_fault(f"{process.name} crashes", "crash", pid)
        if process.watch.batch is not None:
            self._state.coverage.add("crash_mid_commit")
        self._state.lock.release(process.name)
        process.stop(self._state.now + self._state.draws.span_ns(*_RESTART_DELAY_RANGE_NS, f"restart/{address}"))
        return True

    def drain(self, pid: str) -> bool:
        """Ask a supervisor to shut down gracefully."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None:
            return False
        process.draining = True
        self._log_fault(f"{process.name} is asked to leave", "drain", pid)
        return True

    def freeze(self, pid: str, for_ns: int) -> bool:
        """Stop a supervisor for a while, as if by SIGSTOP: it keeps its lock and the decision that it has made."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None:
            return False
        process.freeze(self._state.now + for_ns, "freeze")
        self._log_fault(f"{process.name} is frozen for {for_ns // NS_PER_S} s", "freeze", pid, str(for_ns))
        return True

    def thaw(self, pid: str) -> bool:
        """Let a frozen supervisor go on."""
        process = self._state.by_pid.get(pid)
        if process is None or process.frozen_until_ns <= self._state.now:
            return False
        process.thaw()
        self._log_fault(f"{process.name} goes on", "thaw", pid)
        return True

    def revoke(self, pid: str) -> bool:
        """Take the lock away from a running supervisor."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None or not self._state.lock.owns(process.name):
            return False
        self._state.lock.release(process.name)
        self._log_fault(f"{process.name} loses its lock", "revoke", pid)
        if not self._state.lock.owns(process.name):
            self._state.coverage.add("revoke")
        return True

    def cut(self, disk_name: str) -> bool:
        """Cut the power to the "record" or "checkpoint" disk. Supervisors run elsewhere and survive."""
        if disk_name == "record":
            if self._state.profile.store == "memory":
                return False
            self._cut_record_disk()
        else:
            self._cut_checkpoint_disk()
        return True

    def _cut_record_disk(self) -> None:
        state = self._state
        state.lock.clear()  # The lock lives on the same machine as the record.
        self._log_fault("power cut of the machine with the record", "cut", "record")
        epoch_before = state.record.epoch
        lost_data = self._cut_power(state.record, "record")
        if state.record.epoch != epoch_before:
            state.coverage.add("machine_crash")
        if lost_data:
            state.coverage.add("machine_cut_lost_unsynced")
        # Tampering and pruning both destroy acknowledged batches on purpose.
        if not (state.ledger.tampered or state.has_tombstone()):
            state.checker.survived(batches_of(state.record.listing().files))

    def _cut_checkpoint_disk(self) -> None:
        state = self._state
        disk = state.checkpoints
        self._log_fault("power cut of the machine with the checkpoints", "cut", "checkpoint")
        steps_before = checkpoint_steps(disk.listing().files)
        self._cut_power(disk, "checkpoint")
        steps_after = checkpoint_steps(disk.listing().files)
        if steps_after != steps_before:
            state.coverage.add("power_cut_lost_unsynced")
        state.checker.listed(steps_after)
        state.checker.durable(checkpoint_steps(disk.durable()))

    def _cut_power(self, disk: Files, disk_name: str) -> bool:
        """Draw which unsynced changes survive, and return whether any were lost."""
        address = f"cut/{disk_name}/{disk.epoch}"
        return disk.cut(lambda name: self._state.draws.below(PPM, f"{address}/{name}"))

    def _flip_bit(self, data: bytes) -> bytes:
        """Corrupt one bit of a stored batch's events, keeping the JSON well-formed if possible."""
        events_end = data.index(b'"h":')
        # Skip leading digits, because JSON does not allow a number to start with 0.
        digit_offsets = [offset for offset in range(1, events_end) if data[offset - 1 : offset + 1].isdigit()]
        if digit_offsets:
            offset = digit_offsets[self._state.draws.below(len(digit_offsets), "tamper/byte")]
        else:
            offset = data.index(b'"event"')
        return data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]

    def tamper(self) -> None:
        """Corrupt the record in the way that the profile specifies, unless it is too short or pruned."""
        files = self._state.record.listing().files
        names = [name for name in files if version_of(name) is not None]
        if len(names) < _MIN_BATCHES_TO_TAMPER or TOMBSTONE in files:
            return
        self._log_fault(f"the record is changed from outside: {self._state.profile.tamper}")
        # Never pick the last file: a hash chain cannot detect that its end was removed or rewritten.
        name = names[self._state.draws.below(len(names) - 1, "tamper/file")]
        data = files[name]
        match self._state.profile.tamper:
            case "flip":
                self._state.record.change(name, self._flip_bit(data))
            case "delete":
                self._state.record.change(name, None)
            case "swap":
                last_data = files[names[-1]]
                self._state.record.change(name, last_data)
                self._state.record.change(names[-1], data)
            case "recode":
                # The forged file has a valid digest, but the next file still names the old digest.
                entry = decode_entry(name, data)
                forged = (ev.EscalationRaised(id="forged", kind="held", subject="0", at=0), *entry.batch)
                self._state.record.change(name, encode_entry(chain(entry.previous, forged, entry.mutation_id)))
        self._state.ledger.tampered = True
        self._state.checker.tampered()
