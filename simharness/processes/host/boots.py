"""What happens to a peer's machine between two of its processes: reboots, power cuts and damaged files."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from simharness.simulator.disk.interface import Disk
from simharness.simulator.hosts.host import HostContext
from simharness.simulator.rng.streams import Stream
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.units import PPM

_MIN_UPTIME_NS: Final = 10 * 1_000_000_000
_FIRST_UPTIME_RANGE_NS: Final = 1_000_000 * 1_000_000_000
_REBOOT_UPTIME_RANGE_NS: Final = 50 * 1_000_000_000
"""A machine's initial uptime is up to 12 days. After a reboot, the uptime is 10 to 60 seconds."""


class PowerCut(NamedTuple):
    """A power loss that has yet to be applied to the disk. `kept_ppm` of the unsynced data survives."""

    kept_ppm: int
    rng: Stream
    keeps_names: bool = False


class Boots:
    """The state of a machine that outlasts its processes.

    Each new host calls `restart`, which sets `is_rebooted`, `power_cut` and `corruptions` to what has
    happened since the previous start.
    """

    def __init__(self, disk: Disk) -> None:
        self.epoch = disk.epoch
        """The disk's epoch at the latest start. A different epoch means that the machine has rebooted."""
        self.kept_ppm: int | None = None
        """If a `disk_crash` ended the last process, the share of unsynced data that survives."""
        self.boot_ns: int | None = None
        """The virtual time at which the steady clock was 0. None until the first process starts."""
        self.fault_count = 0
        """How many entries of `HostContext.faults` there were at the latest start."""
        self.is_rebooted = False
        self.power_cut: PowerCut | None = None
        self.corruptions: tuple[DiskCorruption, ...] = ()
        self.divert: Callable[[str, bytes, bool], bool] | None = None
        """If set, it gets the other peer and the data of each packet, and whether the packet is incoming. True drops it."""

    def restart(self, context: HostContext) -> None:
        """Note that the peer gets a new process."""
        self.is_rebooted = context.disk.epoch != self.epoch
        self.epoch = context.disk.epoch
        faults = context.faults[self.fault_count :]
        self.fault_count = len(context.faults)
        self.power_cut = self._take_power_cut(context, faults)
        self.corruptions = tuple([fault for fault in faults if isinstance(fault, DiskCorruption)])

    def _take_power_cut(self, context: HostContext, faults: Sequence[Mutation]) -> PowerCut | None:
        """Return the power loss that ended the previous process, if any. `faults` have begun since its start.

        A `disk_crash` or a kill with `keeps` always counts as a power loss. Another kill counts only if
        `power_loss` is set.
        """
        kept_ppm = self.kept_ppm
        self.kept_ppm = None
        keeps = next((fault.keeps for fault in faults if isinstance(fault, PeerKill)), None)
        if not self.is_rebooted or (kept_ppm is None and keeps is None and not context.config["power_loss"]):
            return None
        rng = context.rng.substream(f"disk {context.instance}")
        if keeps is not None:
            return PowerCut(0, rng, keeps_names=keeps == "names")
        if kept_ppm is None:
            # Half of all kills lose everything that was not synced.
            kept_ppm = rng.u64() % PPM if rng.u64() % 2 else 0
        return PowerCut(kept_ppm, rng)

    def start_clock(self, context: HostContext, now_ns: int) -> int:
        """Return `boot_ns`, which is drawn at the first start and after each reboot."""
        if self.boot_ns is None or self.is_rebooted:
            range_ns = _REBOOT_UPTIME_RANGE_NS if context.instance else _FIRST_UPTIME_RANGE_NS
            uptime_ns = _MIN_UPTIME_NS + context.rng.substream(f"boot {context.instance}").u64() % range_ns
            self.boot_ns = now_ns - uptime_ns
        return self.boot_ns
