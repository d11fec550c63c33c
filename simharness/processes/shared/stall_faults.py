"""Decide where a `stall` fault suspends a thread, and for how long.

The runtimes report a *visit* each time a thread passes a point at which it could be suspended (see
`guest/stall_points.py`). A random fault stalls at each visit with some probability. A targeted
fault, which has a `line`, stalls once, at the nth visit of that line.

Times are on the peer's monotonic ("steady") clock. Saved scenarios depend on the order of the draws.

At each point, a runtime does this. A *turn* is a stretch in which the peer runs until it waits.

    if faults.is_active(turn_ns) and (hit := faults.visit(line)):
        suspend_for(hit.fault.length_ns(timers_ns, needs_timer=False))

The scenario's `Stall` supplies the limits: `prob_ppm` is the chance per visit in parts per million,
`delay_ns` the longest stall, and `total_ns` an optional budget for all stalls together. An
`exclusive` fault does not strike while an earlier stall may still last.
"""

import _random
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from simharness.processes.faults.delays import Stall
from simharness.processes.shared.service_events import VisitedLine
from simharness.support.units import PPM

MAX_STALLS: Final = 200
"""The maximum number of stalls per random fault. The processes of an executable share this limit."""
_HALVINGS: Final = 8
"""The upper limit of a random duration is halved fewer than this many times, which makes short stalls common."""
_AFTER_TIMER_NS: Final = 1_000
"""How far a stall that is aimed at a timer overshoots it."""


class ActiveStall:
    """A stall fault in progress. Call `hits` at each visit, and `length_ns` if the thread stalls."""

    def __init__(self, fault: Stall, seed: int, origin_ns: int) -> None:
        self.fault = fault
        self.end_ns = origin_ns + fault.at_ns + fault.duration_ns
        self.remaining = MAX_STALLS
        """The stalls left for a random fault, or the visits left for a targeted fault. At 0 the fault is spent."""
        if fault.line is not None:
            self.remaining = fault.nth or 1
        self._spent_ns = 0
        self._random = _random.Random(seed + (fault.at_ns << 64))
        self._ahead: deque[int] = deque()
        """The next random numbers, which `safe_visits` has drawn early. Only the last one can cause a stall."""

    def _draw_below(self, limit: int) -> int:
        """Draw a number from `range(limit)`."""
        number = self._ahead.popleft() if self._ahead else self._random.getrandbits(64)
        return number % limit

    def safe_visits(self, limit: int) -> int:
        """Look ahead, and return how many visits (at most `limit`) will not draw a stall. Later draws are unaffected."""
        ahead = self._ahead
        prob_ppm = self.fault.prob_ppm
        if not prob_ppm:
            return limit
        # Stop at the first number that would stall: the numbers after it will choose the duration.
        while len(ahead) <= limit and not (ahead and ahead[-1] % PPM < prob_ppm):
            ahead.append(self._random.getrandbits(64))
        return min(limit, len(ahead) - 1)

    def hits(self, line: str) -> bool:
        """Count a visit, and return whether the thread stalls there."""
        if self.fault.line is None:
            is_hit = self._draw_below(PPM) < (self.fault.prob_ppm or 0)
            if is_hit:
                self.remaining -= 1
            return is_hit
        if line != self.fault.line:
            return False
        self.remaining -= 1
        return self.remaining == 0

    def length_ns(self, timers_ns: Iterable[int], *, needs_timer: bool) -> int:
        """Choose a stall's duration: either a random time, or just long enough for a timer to expire.

        Args:
            timers_ns: The time from now until each pending timer.
            needs_timer: Always aim at a timer if any is in reach, instead of half of the time.
        """
        longest_ns = self.fault.delay_ns
        total_ns = self.fault.total_ns
        if self.fault.line is not None:
            return longest_ns
        if total_ns is not None:
            # Use at most half of the remaining budget, so that later code stalls too. Reserve 1 ns
            # for each later stall: even that lets other threads run.
            longest_ns = min(longest_ns, (total_ns - self._spent_ns - self.remaining) // 2)
        length_ns = self._draw_length_ns(longest_ns, timers_ns, needs_timer=needs_timer)
        self._spent_ns += length_ns
        return length_ns

    def _draw_length_ns(self, longest_ns: int, timers_ns: Iterable[int], *, needs_timer: bool) -> int:
        past_timers_ns = [in_ns + _AFTER_TIMER_NS for in_ns in timers_ns if 0 < in_ns <= longest_ns - _AFTER_TIMER_NS]
        if past_timers_ns and (needs_timer or self._draw_below(2)):
            return past_timers_ns[self._draw_below(len(past_timers_ns))]
        limit_ns = max(1, longest_ns >> self._draw_below(_HALVINGS))
        return 1 + self._draw_below(limit_ns)


class StallHit(NamedTuple):
    """A decision to stall. `nth` numbers this visit among the line's visits at the current time, from 1."""

    fault: ActiveStall
    nth: int


class StallFaults:
    """The active stall faults of one peer. Call `is_active` before `visit`, because it sets the current time."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.active: list[ActiveStall] = []
        self.lines: dict[str, VisitedLine] = {}
        """The lines of Python code at which any process of the peer could have stalled."""
        self._visits: dict[str, int] = {}
        """How often each line was visited at the time `_visits_at_ns`."""
        self._visits_at_ns = -1
        self._stalled_until_ns = 0
        """An upper bound for the end of all stalls so far. Until then, exclusive faults ignore visits."""

    def add(self, fault: Stall, origin_ns: int) -> None:
        """Begin a fault. `origin_ns` is the steady time at the start of the run."""
        self.active.append(ActiveStall(fault, self.seed, origin_ns))

    def is_active(self, turn_ns: int) -> bool:
        """Advance to the start time of the current turn, drop expired faults, and return whether any remain."""
        if turn_ns != self._visits_at_ns:
            self._visits = {}
            self._visits_at_ns = turn_ns
            self.active = [active for active in self.active if turn_ns < active.end_ns]
        return bool(self.active)

    def visit_line(self, line: str, *, is_own: bool, is_concurrent: bool) -> StallHit | None:
        """Add a point in Python code to `lines`, and `visit` it."""
        if (seen := self.lines.get(line)) is None:
            seen = self.lines[line] = VisitedLine(line=line, is_own=is_own)
        seen.visits += 1
        seen.is_concurrent |= is_concurrent
        return self.visit(line)

    def visit(self, line: str) -> StallHit | None:
        """Count a point at which a thread can stall, and return the fault that stalls it there."""
        nth = self._visits[line] = self._visits.get(line, 0) + 1
        no_stall_lasts = self._stalled_until_ns <= self._visits_at_ns
        # Every eligible fault counts the visit and makes its draw, although only the first hit is used.
        hits = [
            active for active in self.active if (no_stall_lasts or not active.fault.exclusive) and active.hits(line)
        ]
        if not hits:
            return None
        self._stalled_until_ns = max(self._stalled_until_ns, self._visits_at_ns + hits[0].fault.delay_ns)
        self.active = [active for active in self.active if active.remaining]
        return StallHit(hits[0], nth)
