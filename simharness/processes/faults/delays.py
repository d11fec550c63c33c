"""The faults that delay a process in the middle of its work: stalls and slow disks."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, Self

from msgspec.structs import replace

from simharness.simulator.scenario.fault_interfaces import Evidence
from simharness.simulator.scenario.faults.disks import DiskFault
from simharness.simulator.scenario.faults.peers import PeerSlow
from simharness.simulator.scenario.mutations import OUTAGE_SYMPTOMS, Controls, StrikingFault

PROGRAM_STALLED: Final = "ProgramStalled"
"""A `Stall` fault suspended a thread or an event loop."""
PROGRAM_SYNC_DELAYED: Final = "ProgramSyncDelayed"
"""A `SlowDisk` fault added `delay_ns` to a sync that begins now."""


class Stall(StrikingFault, frozen=True, kw_only=True, tag="stall"):
    """Suspend a program's threads and event loops mid-execution, during `duration_ns`.

    At each possible stopping point, they stall with probability `prob_ppm`, for at most `delay_ns`.
    With `line` there is only one stall, which lasts exactly `delay_ns`.

    Example:
        >>> stalls = sim.fault.Stall(  # at one point in ten, for up to 250 ms
        ...     at_ns=0, peer="api", duration_ns=5 * S, delay_ns=250 * MS, prob_ppm=100_000
        ... )
    """

    peer: str
    duration_ns: int
    delay_ns: int
    prob_ppm: int | None = None
    line: str | None = None
    """`FILE in FUNCTION: CODE`, as in the `ProgramStalled` event.

    It has no line number, because a fix moves lines.
    """
    nth: int | None = None
    """Which point on that line stalls, counted from `at_ns`. None for the first."""
    total_ns: int | None = None
    """The maximum total stall time per process; drawn stalls are shortened to fit. None for no limit."""
    exclusive: bool = False
    """With `line`: points do not count while another stall of the process lasts, so all other threads run during this one."""

    precedes_start = True
    drawn_from = {"duration_ns": "duration_ms", "delay_ns": "stall_ms", "prob_ppm": "stall_ppm"}
    is_default = True
    listed_after = PeerSlow.kind
    is_background = True
    symptoms = OUTAGE_SYMPTOMS
    strike_event = PROGRAM_STALLED

    def take_effect(self, run: Controls, /) -> None:
        """Leave the fault for the host, so that it also reaches a process that starts later."""
        run.leave_for_host(self.peer, self)

    def mistakes(self) -> Iterator[tuple[str, str]]:
        """Refuse a mixture of a random stall and a single one."""
        advice = "give `line` in place of `prob_ppm`, or remove it"
        if (self.prob_ppm is None) == (self.line is None):
            yield "prob_ppm", "give either `prob_ppm` for random stalls, or `line` for a single one"
        elif self.line is not None and not self.line.strip():
            yield "line", "is empty; copy the `line` from a ProgramStalled event"
        elif self.line is None and self.nth is not None:
            yield "nth", f"counts the points on a line; {advice}"
        elif self.line is None and self.exclusive:
            yield "exclusive", f"applies to a single stall; {advice}"

    def guard(self) -> str | None:
        """Return `stalls_occur` for a single stall, which an edit of its line would disable."""
        return "stalls_occur" if self.line else None

    def repeating(self, strike: Mapping[str, Any], at_ns: int, /) -> Self | None:
        """Return a stall of the same length at the same point.

        :meta private:
        """
        end_ns = self.at_ns + self.duration_ns
        if strike["kind"] != PROGRAM_STALLED or not self.at_ns <= at_ns < end_ns or strike["delay_ns"] > self.delay_ns:
            return None
        single = self.at_line(strike["line"], strike["nth"])
        return replace(single, at_ns=at_ns, duration_ns=end_ns - at_ns, delay_ns=strike["delay_ns"], exclusive=False)

    def at_line(self, line: str | None, nth: int, /) -> Self:
        """Return a single stall of the maximum length.

        :meta private:
        """
        return replace(self, prob_ppm=None, total_ns=None, line=line, nth=nth)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the stalls."""
        return len(evidence.events_of(self.peer, PROGRAM_STALLED, self.at_ns, self.at_ns + self.duration_ns))


class SlowDisk(DiskFault, frozen=True, kw_only=True, tag="slow_disk"):
    """Add `delay_ns` to each sync that a program or an executable begins within `duration_ns`.

    The data is not durable until the sync returns.

    Example:
        >>> slow = sim.fault.SlowDisk(at_ns=0, peer="db", delay_ns=500 * MS, duration_ns=5 * S)
    """

    peer: str
    delay_ns: int
    duration_ns: int

    drawn_from = {"delay_ns": "duration_ms", "duration_ns": "duration_ms"}
    is_default = True
    is_background = True
    symptoms = OUTAGE_SYMPTOMS

    def take_effect(self, run: Controls, /) -> None:
        """Leave the fault for the host, so that it also reaches a process that starts later."""
        run.leave_for_host(self.peer, self)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the delayed syncs."""
        return len(evidence.events_of(self.peer, PROGRAM_SYNC_DELAYED, self.at_ns, self.at_ns + self.duration_ns))
