"""The faults of a peer's disk."""

from collections.abc import Mapping
from typing import Final, Self

import msgspec

from simharness.simulator.disk.corruption import FILE_CORRUPTED, Damage, used_size
from simharness.simulator.disk.faults import PlannedCrash
from simharness.simulator.scenario.fault_interfaces import Draw, Evidence
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import OUTAGE_SYMPTOMS, Controls, PeerMutation, Symptoms, TimedFault
from simharness.support.units import PPM

_DIGITS: Final = range(64)
"""Two of these make a number in `DiskCorruption`. They are uniform, because favouring round numbers would favour some files."""
_REFUSAL_SYMPTOMS: Final[Symptoms] = ("disk error", *OUTAGE_SYMPTOMS)
"""A service may also crash when its disk refuses a change, and then its clients lose their connections."""


class DiskFault(PeerMutation, TimedFault, frozen=True, kw_only=True):
    """A fault of a peer's disk."""

    precedes_start = True
    follows_events = True


def _count_refused(fault: DiskFault, reason: str, evidence: Evidence) -> int:
    """Count the disk operations that failed for `reason` during a fault."""
    events = evidence.events_of(fault.peer, "DiskFault", fault.at_ns, fault.over_ns())
    return sum(event["reason"] == reason for event in events)


class DiskCrash(DiskFault, frozen=True, kw_only=True, tag="disk_crash"):
    """Cut a peer's power just before its `nth` disk change within `duration_ns`.

    It restarts when that period ends.

    `kept_ppm` is the fraction of unsynced bytes that survive, which simulates a torn write.

    Example:
        >>> state.inject(sim.fault.DiskCrash(at_ns=0, peer="a", nth=3, duration_ns=500 * MS))
        >>> state.call("b", "put", "x", 7).outcome, state.call("b", "get", "x").result
        ('unknown', None)
    """

    peer: str
    nth: int
    duration_ns: int
    kept_ppm: int = 0

    drawn_from = {"nth": "change", "duration_ns": "duration_ms", "kept_ppm": "kept_ppm"}
    is_default = True
    plan_weight = 2
    symptoms = OUTAGE_SYMPTOMS

    def take_effect(self, run: Controls, /) -> None:
        """Begin to count the disk's changes."""
        run.disk_faults_of(self.peer).crash(PlannedCrash(self.nth, self.over_ns(), self.kept_ppm))

    def count_effects(self, evidence: Evidence, /) -> int:
        """Return 1 if the power was cut."""
        return _count_refused(self, "power_lost", evidence)


class DiskFull(DiskFault, frozen=True, kw_only=True, tag="disk_full"):
    """Refuse every write to a peer's disk for `duration_ns`, with `DiskFullError`.

    A host that does not handle the error crashes, and restarts at the end of that time.

    Example:
        >>> state.inject(sim.fault.DiskFull(at_ns=0, peer="a", duration_ns=500 * MS))
        >>> state.call("b", "put", "x", 7).outcome, state.call("b", "put", "x", 7).outcome
        ('unknown', 'ok')
    """

    peer: str
    duration_ns: int

    drawn_from = {"duration_ns": "duration_ms"}
    symptoms = _REFUSAL_SYMPTOMS

    def take_effect(self, run: Controls, /) -> None:
        """Refuse writes."""
        run.disk_faults_of(self.peer).refuse_writes(self.over_ns())

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the refused writes."""
        return _count_refused(self, "full", evidence)


class DiskSyncFailure(DiskFault, frozen=True, kw_only=True, tag="disk_sync_failure"):
    """Fail every sync on a peer's disk for `duration_ns`.

    As on Linux, a later sync does not save the data either.

    A host that does not handle the error crashes, and restarts at the end of that time.

    Example:
        >>> state.inject(sim.fault.DiskSyncFailure(at_ns=0, peer="a", duration_ns=500 * MS))
        >>> state.call("b", "put", "x", 7).outcome, state.call("b", "get", "x").result
        ('unknown', None)
    """

    peer: str
    duration_ns: int

    drawn_from = {"duration_ns": "duration_ms"}
    symptoms = _REFUSAL_SYMPTOMS

    def take_effect(self, run: Controls, /) -> None:
        """Fail syncs."""
        run.disk_faults_of(self.peer).fail_syncs(self.over_ns())

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the failed syncs."""
        return _count_refused(self, "sync_failed", evidence)


class DiskCorruption(DiskFault, frozen=True, kw_only=True, tag="disk_corruption"):
    """Power off a peer for `duration_ns`, and meanwhile flip a bit in one of its files, or truncate the file.

    Correct code may refuse to run afterwards, so this is never a default fault.

    Example:
        >>> class Saver(sim.Node):
        ...     def on_start(self):
        ...         if self.disk.list():
        ...             self.record("Recovered", balance=int(self.disk.read("balance")))
        ...         sim.host.write_atomically(self.disk, "balance", b"500")
        >>> show(Saver, sim.fault.DiskCorruption(at_ns=100 * MS, peer="a", duration_ns=100 * MS))
        100 ms, a: {'kind': 'FileCorrupted', 'file': 'balance', 'offset': 0, 'truncates': False}
        200 ms, a: {'kind': 'Recovered', 'balance': 400}
    """

    peer: str
    duration_ns: int
    file: int = 0
    """Its index among the peer's files that hold data, sorted by name, modulo their number."""
    position_ppm: int = 0
    """Where the damage is, as a share of the file's size without trailing zeros."""
    truncates: bool = False
    """Cut the file off at that byte, instead of flipping the byte's lowest bit."""

    drawn_from = {"duration_ns": "down_ms"}
    halts_peer = True
    is_reboot = True
    symptoms = OUTAGE_SYMPTOMS

    def take_effect(self, run: Controls, /) -> None:
        """Power off the peer, damage one of its files, and schedule its restart."""
        run.apply_now(PeerKill(at_ns=self.at_ns, peer=self.peer, keep_in_flight=True))
        run.apply_later(PeerResurrect(at_ns=self.over_ns(), peer=self.peer))
        disk = run.disk_of(self.peer)
        if disk is None:
            run.leave_for_host(self.peer, self)  # the next host damages its files, once it has undone unsynced changes
        elif damage := self.choose_damage({name: used_size(disk.read(name)) for name in disk.list()}):
            disk.damage(damage)
            run.record(self.peer, damage.event())

    def choose_damage(self, used_sizes: Mapping[str, int]) -> Damage | None:
        """Return what the fault does, given the `used_size` of each file. Return None if no file holds data.

        :meta private:
        """
        files = sorted(name for name, size in used_sizes.items() if size)
        if not files:
            return None
        file = files[self.file % len(files)]
        size = used_sizes[file]
        return Damage(file, min(size * self.position_ppm // PPM, size - 1), self.truncates)

    @classmethod
    def draw(cls, draw: Draw, at_ns: int, /) -> Self:
        """Draw damage to a file. The files are unknown, so any index and any position are possible."""
        fault = super().draw(draw, at_ns)
        base = len(_DIGITS)
        file = draw.pick(_DIGITS) * base + draw.pick(_DIGITS)
        position = draw.pick(_DIGITS) * base + draw.pick(_DIGITS)
        position_ppm = position * PPM // (base * base - 1)
        return msgspec.structs.replace(fault, file=file, position_ppm=position_ppm, truncates=draw.flag())

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the files that were damaged since the fault. An external host records them only when it starts again."""
        return len(evidence.events_of(self.peer, FILE_CORRUPTED, self.at_ns))
