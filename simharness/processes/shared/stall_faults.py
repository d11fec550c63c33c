"""Decides where a program or an executable stalls, and for how long (ruling PG10)."""

import _random
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from simharness.simulator.process_formats.service_test import VisitedLine
from simharness.simulator.scenario.mutations import Stall
from simharness.support.units import PPM

MAX_STALLS: Final = 200
"""The most stalls that one fault draws in one process."""
_HALVINGS: Final = 8
"""A drawn stall is shorter than the longest one by up to so many powers of two."""
_AFTER_TIMER_NS: Final = 1_000


class ActiveStall:
    """A fault that has begun. Its times are steady times."""

    def __init__(self, fault: Stall, seed: int, origin_ns: int) -> None:
        self.fault = fault
        self.end_ns = origin_ns + fault.at_ns + fault.duration_ns
        self.left = MAX_STALLS if fault.line is None else fault.nth or 1
        """The stalls that it may still draw, or the visits of its line until it stalls."""
        self._spent_ns = 0
        self._random = _random.Random(seed + (fault.at_ns << 64))
        self._ahead: deque[int] = deque()
        """The next random numbers, which `safe_visits` has drawn early. Only the last one can cause a stall."""

    def below(self, limit: int) -> int:
        """Draw a number below the limit."""
        return (self._ahead.popleft() if self._ahead else self._random.getrandbits(64)) % limit

    def safe_visits(self, limit: int) -> int:
        """Return how many of the next visits draw no stall, up to the limit. This changes no later draw."""
        ahead, prob_ppm = self._ahead, self.fault.prob_ppm
        if not prob_ppm:
            return limit
        while len(ahead) <= limit and not (ahead and ahead[-1] % PPM < prob_ppm):
            ahead.append(self._random.getrandbits(64))
        return min(limit, len(ahead) - 1)

    def hits(self, line: str) -> bool:
        """Count a point at which the program can stall, and tell whether it does."""
        is_drawn = self.fault.line is None
        if not (self.below(PPM) < (self.fault.prob_ppm or 0) if is_drawn else line == self.fault.line):
            return False
        self.left -= 1
        return is_drawn or not self.left

    def length_ns(self, timers_ns: Iterable[int], *, needs_timer: bool) -> int:
        """Return how long a stall lasts: until just after one of the timers, which are relative to now, or for a random time."""
        longest_ns, total_ns = self.fault.delay_ns, self.fault.total_ns
        if self.fault.line is not None:
            return longest_ns
        if total_ns is not None:
            # Half of the rest, so that later code stalls too. Even the shortest stall lets other threads run.
            longest_ns = min(longest_ns, (total_ns - self._spent_ns - self.left) // 2)
        length_ns = self._draw_length_ns(longest_ns, timers_ns, needs_timer=needs_timer)
        self._spent_ns += length_ns
        return length_ns

    def _draw_length_ns(self, longest_ns: int, timers_ns: Iterable[int], *, needs_timer: bool) -> int:
        near = [in_ns + _AFTER_TIMER_NS for in_ns in timers_ns if 0 < in_ns <= longest_ns - _AFTER_TIMER_NS]
        if near and (needs_timer or self.below(2)):
            return near[self.below(len(near))]
        return 1 + self.below(max(1, longest_ns >> self.below(_HALVINGS)))


class StallHit(NamedTuple):
    """A fault that stalls a thread, and which visit of its line that is at this time."""

    fault: ActiveStall
    nth: int


class StallFaults:
    """The faults `stall` of one process that have begun and not ended."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.active: list[ActiveStall] = []
        self.lines: dict[str, VisitedLine] = {}
        """The lines of Python code at which any process of the peer could have stalled."""
        self._visits: dict[str, int] = {}
        """How often each line was visited at the time `_visits_at_ns`."""
        self._visits_at_ns = -1
        self._stalled_until_ns = 0
        """The steady time by which all stalls so far have ended."""

    def add(self, fault: Stall, origin_ns: int) -> None:
        """Begin a fault. `origin_ns` is the steady time at the start of the run."""
        self.active.append(ActiveStall(fault, self.seed, origin_ns))

    def is_active(self, turn_ns: int) -> bool:
        """Tell whether a fault lasts in the turn at this steady time. Faults name the engine's time, as the events of stalls do."""
        if turn_ns != self._visits_at_ns:
            self._visits, self._visits_at_ns = {}, turn_ns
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
        is_free = self._stalled_until_ns <= self._visits_at_ns
        hits = [active for active in self.active if (is_free or not active.fault.exclusive) and active.hits(line)]
        if not hits:
            return None
        self._stalled_until_ns = max(self._stalled_until_ns, self._visits_at_ns + hits[0].fault.delay_ns)
        self.active = [active for active in self.active if active.left]
        return StallHit(hits[0], nth)
