"""All randomness of a simulated supervisor run, and the sources of its schedule.

There are three independent kinds of draw, so that shrinking a schedule disturbs the rest of the run
as little as possible:

- *Schedule draws* come from one stream, and decide how far the clock moves and what runs next.
- *Process draws* come from a separate stream for each start of a process.
- *Keyed draws* hash an *address*, a string that names the decision. They do not depend on order.

Probabilities are integers in parts per million (ppm). By convention, a low draw selects the
harmless outcome. `(bits * n) >> width` scales `width` random bits to the range [0, n).

`World` takes its steps from a `ScheduleSource`, which either draws or replays them. A step can also
*land* a late call, that is, let a delayed scheduler call take effect.
"""

from collections.abc import Iterable, Sequence
from typing import Final, Protocol, TypeVar

from simharness.simulator.rng.streams import HostRng, Root, Stream, siphash
from simharness.support.units import NS_PER_MS, PPM
from simharness.systems.supervisor.world.schedule import REPLACING_VERBS, ScheduleEntry, replaced_processes

JOB: Final = "job"
"""The job's name and peer id. Every driver derives its random streams from it, so their runs agree."""

MAX_MOVE_NS: Final = 2_000_000_000
"""The exclusive upper limit of a drawn clock move."""

_MOVE_PPM: Final = 450_000
_LATE_PPM: Final = 60_000
_LATE_QUIET_PPM: Final = 100_000
_T = TypeVar("_T")


def happens(stream: Stream, ppm: int) -> bool:
    """Draw whether something of probability `ppm` happens."""
    return stream.below(PPM) >= PPM - ppm


def pick(stream: Stream, choices: Sequence[_T]) -> _T:
    """Draw uniformly from `choices`."""
    return choices[stream.below(len(choices))]


def weighted(stream: Stream, choices: Sequence[tuple[_T, int]]) -> _T:
    """Draw one of `choices` in proportion to its weight; the first is the benign one."""
    remaining_weight = stream.below(sum([weight for _, weight in choices]))
    for choice, weight in choices:
        remaining_weight -= weight
        if remaining_weight < 0:
            return choice
    raise AssertionError("the weights add up")


def span_ns(stream: Stream, low_ns: int, high_ns: int) -> int:
    """Draw a duration in [low, high], in whole milliseconds above `low`."""
    return low_ns + NS_PER_MS * stream.below((high_ns - low_ns) // NS_PER_MS + 1)


def _threshold(ppm: int) -> int:
    """Return the value that 32 random bits reach or exceed with probability `ppm`."""
    return ((PPM - ppm) << 32) // PPM


_MOVE_THRESHOLD: Final = _threshold(_MOVE_PPM)


class Draws:
    """The random streams and keyed draws of one run.

    A keyed draw is the SipHash-2-4 of its address, under a key derived from the seed.
    """

    __slots__ = ("_key", "_rng")

    def __init__(self, rng: HostRng) -> None:
        self._rng = rng
        first, second, _, _ = rng.substream("key").state
        self._key = first.to_bytes(8, "little") + second.to_bytes(8, "little")

    @classmethod
    def of_seed(cls, seed: int) -> "Draws":
        """Return the draws that a scenario with this seed gives the peer `job`."""
        return cls(Root(seed).host_rng(JOB))

    def schedule(self, *, quiet: bool = False) -> Stream:
        """Return a new stream of schedule draws.

        The final, fault-free (quiet) phase has its own stream, so it gets the same draws whether
        the main phase was drawn or replayed.
        """
        return self._rng.substream("quiet" if quiet else "sched")

    def process(self, pid: str, incarnation: int) -> Stream:
        """Return a new stream for one incarnation of a process."""
        return self._rng.substream(f"proc/{pid}/{incarnation}")

    def key(self, address: str) -> int:
        """Return 64 random bits for an address of the form "<decision>/<subject>"."""
        return siphash(address.encode(), self._key)

    def below(self, bound: int, address: str) -> int:
        """Draw an integer in [0, bound)."""
        return (siphash(address.encode(), self._key) * bound) >> 64

    def ppm(self, ppm: int, address: str) -> bool:
        """Draw whether something of probability `ppm` happens."""
        return (siphash(address.encode(), self._key) * PPM) >> 64 >= PPM - ppm

    def span_ns(self, low_ns: int, high_ns: int, address: str) -> int:
        """Draw a duration in [low, high], in whole milliseconds above `low`."""
        return low_ns + NS_PER_MS * self.below((high_ns - low_ns) // NS_PER_MS + 1, address)


class ScheduleSource(Protocol):
    """Decides how far the clock moves and what happens in each step.

    For each step, the world calls `move_ns` and moves the clock. It stops early at a late call's
    *bound*, the last time at which that call can land. Unless the source is `drawn`, the world
    reports the actual move to `moved`. It then calls `bound` if it has reached one, and `entry`
    otherwise.
    """

    def move_ns(self) -> int:
        """Return how far the clock should move before the next step."""

    def moved(self, by_ns: int) -> None:
        """Note how far the clock actually moved."""

    def bound(self, late_id: str) -> str | None:
        """Return "land" or "lose" for a late call at its bound, or None to let the world draw."""

    def entry(self, landing: Sequence[str], runnable: Sequence[str]) -> ScheduleEntry | None:
        """Return the entry to perform now, or None for an idle step.

        Args:
            landing: Ids of late calls whose style lets them land.
            runnable: Processes that can go on, in spawn order.
        """

    @property
    def ended(self) -> bool:
        """Whether the source has run out of entries for good."""

    @property
    def drawn(self) -> bool:
        """Whether the schedule is random, in which case the world skips time in which nothing can run."""


class SeededSchedule:
    """Draws the schedule."""

    __slots__ = ("_landing_threshold", "_run_entries", "_stream")
    ended = False
    drawn = True

    def __init__(self, stream: Stream, *, quiet: bool = False) -> None:
        self._stream = stream
        self._run_entries: dict[str, ScheduleEntry] = {}
        """A cached `run` entry for each pid, to avoid an allocation in nearly every step."""
        self._landing_threshold = _threshold(_LATE_QUIET_PPM if quiet else _LATE_PPM)

    def move_ns(self) -> int:
        """Draw a clock move: mostly none, else anything below two seconds."""
        chance_bits, distance_bits = self._stream.halves()  # The two 32-bit halves of a single draw.
        return (distance_bits * MAX_MOVE_NS) >> 32 if chance_bits >= _MOVE_THRESHOLD else 0

    def moved(self, by_ns: int) -> None:
        """Do nothing, since each move is drawn independently."""

    def bound(self, late_id: str) -> str | None:
        """Let the world draw the call's fate."""
        del late_id
        return None

    def entry(self, landing: Sequence[str], runnable: Sequence[str]) -> ScheduleEntry | None:
        """Draw a late landing, or one of the processes that can go on."""
        if not (landing or runnable):
            return None
        chance_bits, index_bits = self._stream.halves()
        if landing and chance_bits >= self._landing_threshold:
            return ScheduleEntry(0, "late", landing[(index_bits * len(landing)) >> 32], "land")
        if not runnable:
            return None
        pid = runnable[(index_bits * len(runnable)) >> 32]
        entry = self._run_entries.get(pid)
        if entry is None:
            entry = self._run_entries[pid] = ScheduleEntry(0, "run", pid)
        return entry


class ReplayedSchedule:
    """Replays a written schedule. A clock move that is cut at a bound continues after it."""

    __slots__ = ("_next_index", "_remaining_move_ns", "entries")
    drawn = False

    def __init__(self, entries: Iterable[ScheduleEntry] = ()) -> None:
        self.entries = list(entries)
        self._next_index = 0
        self._remaining_move_ns = self.entries[0].dt_ns if self.entries else 0
        """How far the clock must still move before the next entry is due."""

    @property
    def over(self) -> bool:
        """Whether every entry was played."""
        return self._next_index >= len(self.entries)

    @property
    def ended(self) -> bool:
        """Whether the schedule is used up."""
        return self.over

    def replaced_processes(self) -> tuple[str, ...]:
        """Return the processes that the schedule replaces by entries. The world does not start them."""
        return replaced_processes(self.entries)

    def move_ns(self) -> int:
        """Return what is left of the entry's clock move."""
        return self._remaining_move_ns

    def moved(self, by_ns: int) -> None:
        """Subtract the actual move from the remaining one."""
        self._remaining_move_ns = max(0, self._remaining_move_ns - by_ns)

    def bound(self, late_id: str) -> str | None:
        """Consume the next entry and return its fate, if the entry is due and names this call."""
        if not self.over and not self._remaining_move_ns:
            entry = self.entries[self._next_index]
            if entry.verb == "late" and entry.target == late_id:
                self._advance()
                return entry.arg
        return None

    def entry(self, landing: Sequence[str], runnable: Sequence[str]) -> ScheduleEntry | None:
        """Return the next entry, possible or not, unless part of its clock move is still to come."""
        del landing, runnable
        if self.over or self._remaining_move_ns:
            return None
        entry = self.entries[self._next_index]
        self._advance()
        return entry

    def _advance(self) -> None:
        self._next_index += 1
        self._remaining_move_ns = 0 if self.over else self.entries[self._next_index].dt_ns


class HypothesisSchedule(ReplayedSchedule):
    """A schedule that the caller, such as a Hypothesis state machine, extends during the run.

    Call `choose`, step the world until `over` is true, and repeat. Call `close` after the last
    entry.
    """

    __slots__ = ("_closed",)

    def __init__(self) -> None:
        super().__init__()
        self._closed = False

    @property
    def ended(self) -> bool:
        """Whether the schedule was closed."""
        return self._closed

    def replaced_processes(self) -> tuple[str, ...]:
        """Return all replaceable processes, since the caller acts in their place."""
        return tuple(REPLACING_VERBS)

    def close(self) -> None:
        """Say that there will be no further entry."""
        self._closed = True

    def choose(self, entry: ScheduleEntry) -> None:
        """Append an entry; everything before it must have been played."""
        assert self.over, "one entry at a time"
        self.entries.append(entry)
        self._remaining_move_ns = entry.dt_ns
