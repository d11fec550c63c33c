"""Faults of processes and machines: crashes, drains, freezes, lost locks, power cuts, a tampered record."""

from typing import Final

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.store.codec import TOMBSTONE, chain, decode_entry, encode_entry, version_of
from simharness.systems.supervisor.world.calls import steps_of
from simharness.systems.supervisor.world.files import batches_of
from simharness.systems.supervisor.world.world_state import BACKEND_CALLS, WorldState

_RESTART: Final = (2 * NS_PER_S, 60 * NS_PER_S)
_HALF_PPM: Final = 500_000
_MIN_TO_TAMPER: Final = 3


class ProcessFaults:
    """The faults that strike from outside of any call."""

    def __init__(self, state: WorldState) -> None:
        self._state = state

    def living_supervisors(self) -> list[str]:
        """Return the supervisors that have a process now."""
        return [pid for pid, process in self._state.by_pid.items() if process.supervises and process.body is not None]

    def _tell(self, fault: str, *entry: str) -> None:
        """Describe a fault in words, and as an entry of a schedule if there is one for it."""
        if self._state.causes is not None:
            self._state.causes.faults.append(fault)
            if entry:
                self._state.note(*entry)

    def crash(self, pid: str, counter: str = "crash") -> bool:
        """Kill a process: what it had sent may still take effect, what it was about to store does not happen."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None:
            return False
        call = process.call
        address = f"{process.name}/{process.calls}"
        if (
            isinstance(call, BACKEND_CALLS)
            and not isinstance(call, effects.Find)
            and self._state.draws.ppm(_HALF_PPM, f"crash_effect/{address}")
        ):
            self._state.scheduler.call(call, "ok", address)
        if isinstance(call, effects.Find) and self._state.may_use(process, call):
            self._state.waits.unanswered(self._state.ledger.state, self._state.now)
        self._state.seen.update(("crash", counter))
        self._tell(f"{process.name} crashes", "crash", pid)
        if process.watch.batch is not None:
            self._state.seen.add("crash_mid_commit")
        self._state.lock.release(process.name)
        process.stop(self._state.now + self._state.draws.span_ns(*_RESTART, f"restart/{address}"))
        return True

    def drain(self, pid: str) -> bool:
        """Ask a supervisor to leave."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None:
            return False
        process.draining = True
        self._tell(f"{process.name} is asked to leave", "drain", pid)
        return True

    def freeze(self, pid: str, for_ns: int) -> bool:
        """Stop a supervisor for a while, as if by SIGSTOP: it keeps its lock and the decision that it has made."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None:
            return False
        process.freeze(self._state.now + for_ns, "freeze")
        self._tell(f"{process.name} is frozen for {for_ns // NS_PER_S} s", "freeze", pid, str(for_ns))
        return True

    def thaw(self, pid: str) -> bool:
        """Let a frozen supervisor go on."""
        process = self._state.by_pid.get(pid)
        if process is None or process.frozen_ns <= self._state.now:
            return False
        process.thaw()
        self._tell(f"{process.name} goes on", "thaw", pid)
        return True

    def revoke(self, pid: str) -> bool:
        """Let the lock table forget a live owner."""
        process = self._state.by_pid.get(pid)
        if process is None or process.body is None or not self._state.lock.owns(process.name):
            return False
        self._state.lock.release(process.name)
        self._tell(f"{process.name} loses its lock", "revoke", pid)
        if not self._state.lock.owns(process.name):
            self._state.seen.add("revoke")
        return True

    def cut(self, which: str) -> bool:
        """Cut the power of a disk. The record's machine takes all locks with it; supervisors run elsewhere and survive."""
        disk = self._state.record if which == "record" else self._state.checkpoints
        if which == "record":
            if self._state.profile.store == "memory":
                return False
            self._state.lock.clear()
        self._tell(
            f"power cut of the machine with the {'record' if which == 'record' else 'checkpoints'}", "cut", which
        )
        epoch = disk.epoch
        before = steps_of(disk.listing().files)
        lost = disk.cut(lambda name: self._state.draws.below(PPM, f"cut/{which}/{epoch}/{name}"))
        if which == "record":
            if disk.epoch != epoch:
                self._state.seen.add("machine_crash")
            if lost:
                self._state.seen.add("machine_cut_lost_unsynced")
            if not (self._state.ledger.tampered or self._state.tombstone()):
                self._state.checker.survived(batches_of(disk.listing().files))
        else:
            after = steps_of(disk.listing().files)
            if after != before:
                self._state.seen.add("power_cut_lost_unsynced")
            self._state.checker.listed(after)
            self._state.checker.durable(steps_of(disk.durable()))
        return True

    def tamper(self) -> None:
        """Tamper with the record as the profile says, unless it is too short or closed."""
        files = self._state.record.listing().files
        names = [name for name in files if version_of(name) is not None]
        if len(names) < _MIN_TO_TAMPER or TOMBSTONE in files:
            return
        self._tell(f"the record is changed from outside: {self._state.profile.tamper}")
        name = names[self._state.draws.below(len(names) - 1, "tamper/file")]
        data = files[name]
        match self._state.profile.tamper:
            case "flip":
                digits = [offset for offset in range(1, data.index(b'"h":')) if data[offset - 1 : offset + 1].isdigit()]
                offset = (
                    digits[self._state.draws.below(len(digits), "tamper/byte")] if digits else data.index(b'"event"')
                )
                self._state.record.change(name, data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :])
            case "delete":
                self._state.record.change(name, None)
            case "swap":
                other = files[names[-1]]
                self._state.record.change(name, other)
                self._state.record.change(names[-1], data)
            case "recode":
                entry = decode_entry(name, data)
                forged = (ev.EscalationRaised(id="forged", kind="held", subject="0", at=0), *entry.batch)
                self._state.record.change(name, encode_entry(chain(entry.previous, forged, entry.mutation_id)))
        self._state.ledger.tampered = True
        self._state.checker.tampered()
