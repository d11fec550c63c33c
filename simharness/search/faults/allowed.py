"""`Faults`: the fault kinds that a property allows, and the ranges of their parameters.

Users build it with `sim.faults` (in `kinds.py`), which documents each option. `strategies.py` draws
the parameters of individual faults from it. In `favouring(...)`, the first value is the one that a
failure shrinks towards. `ppm` means parts per million, and `x100` means hundredths.
"""

from collections.abc import Callable
from functools import cache, partial
from itertools import compress
from typing import Any, Final, Self

import msgspec
from hypothesis import strategies as st

from simharness.search.draws.numbers import favouring, ints, logarithmic, pick, pool
from simharness.simulator.plugins.fault_classes import ENDS
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_MS, PPM

_MANY_KINDS: Final = 4
"""With more kinds than this, `subsets` favours small subsets."""

SHORTEST_OUTAGE_MS: Final = 50
_LOG_SCALE: Final = (10, 15, 20, 30, 50, 70)
"""Steps of about one and a half, so that a duration falls between any two timeouts that differ by more."""
_USUAL_TIMEOUTS_MS: Final = range(300, 10_001)
_USUAL_WEIGHT: Final = 3
"""Durations around the usual timeouts are this many times as likely. Most systems ignore shorter faults, and longer
ones cost much CPU time."""

Ints = st.SearchStrategy[int]


@cache
def durations_up_to(limit_ms: int) -> Ints:
    """Return a strategy for durations on a log scale, from `SHORTEST_OUTAGE_MS` to `limit_ms`."""
    scale = [step * 10**power for power in range(len(str(limit_ms))) for step in _LOG_SCALE]
    durations = [*[ms for ms in scale if SHORTEST_OUTAGE_MS <= ms < limit_ms], limit_ms]
    return pick([ms for ms in durations for _ in range(_USUAL_WEIGHT if ms in _USUAL_TIMEOUTS_MS else 1)])


class Faults(msgspec.Struct, frozen=True, kw_only=True):
    """The fault kinds that a machine may use, and the strategies for their numbers; see `faults`."""

    kinds: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    """The ids and host kinds of the peers that faults may hit; () for all peers."""
    is_default: bool = False
    """Whether `kinds` is the default set. Then an example uses only those that apply to its scenario."""
    duration_ms: Ints = logarithmic(100, 5_000)
    factor_x100: Ints = ints(150, 1_000)
    loss_ppm: Ints = favouring((PPM, *pool(50_000, PPM)[:-1]))
    """A loss of 100 % is the simplest value, because it has the same effect under every seed."""
    duplicate_ppm: Ints = favouring((PPM, *pool(50_000, PPM)[:-1]))
    """100 % is the simplest value here too."""
    floor_ms: Ints = logarithmic(10, 2_000)
    capacity_bps: Ints = ints(1_000, 1_000_000)
    queue_bytes: Ints = ints(1_000, 100_000)
    offset_ms: Ints = favouring((100, -100, 1_000, -1_000, 10_000, -10_000))
    drift_ppm: Ints = favouring((100, -100, 1_000, -1_000, 50_000, -50_000))
    preserve_state: st.SearchStrategy[bool] = st.sampled_from((False, True))
    last_sender_first: st.SearchStrategy[bool | None] = st.sampled_from((None, True))
    """The order in which a process reads its messages after a pause."""
    down_ms: Ints = favouring((100, 10, 30, 1_000, 3_000))
    """How long a restarted peer is down. After a short time, messages that were sent before reach the new process."""
    change: Ints = favouring((1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 15, 20))
    """A peer loses power just before its nth disk change. 2 often falls between a write and its sync."""
    kept_ppm: Ints = favouring((0, PPM // 2, PPM))
    """The share of unsynced bytes that a loss of power keeps."""
    connection: Ints = favouring((0, 1, 2, 3, 4, 5, 6, 7))
    """The index of the connection that is reset or dropped."""
    stall_ms: Ints = favouring((250, 1_000, 2_000))
    """The longest stall. Most are much shorter."""
    stall_ppm: Ints = favouring((30_000, 100_000, 10_000, 200_000, 1_000))
    """The probability of a stall at each point. Low values let stalls reach all the code of a busy program."""
    events: tuple[str, ...] | None = ()
    """Kinds of events that may trigger faults; () for every kind that the hosts record, None for no such faults."""
    leader: Callable[[Any], str | None] | None = None
    """Gets the machine of a property, and names the leader."""
    is_limited: bool = False
    """Whether the test has limited all durations, so that each lasting fault needs an end in time."""
    from_ms: int = 0
    """The earliest time of a fault."""

    @property
    def from_ns(self) -> int:
        """`from_ms` in nanoseconds."""
        return self.from_ms * NS_PER_MS

    @property
    def has_triggers(self) -> bool:
        """Whether a saved fault may refer to an event instead of a time. That event could move before `from_ms`."""
        return self.events is not None and not self.from_ms

    def starting_at(self, from_ms: int) -> Self:
        """Return a copy in which no fault begins before `from_ms`.

        Raises:
            InputError: If the faults follow named events.
        """
        if self.events:
            rule = "cannot be combined with a time before which no fault begins, such as `from_ms`. Remove it"
            raise ArgumentError("sim.after_events", rule)
        return msgspec.structs.replace(self, from_ms=from_ms)

    def limited_to(self, limit_ms: int) -> Self:
        """Return a copy in which no fault and no delay lasts longer than `limit_ms`."""
        at_most = partial(min, limit_ms)
        lengths = {
            name: getattr(self, name).map(at_most) for name in ("duration_ms", "down_ms", "floor_ms", "stall_ms")
        }
        return msgspec.structs.replace(self, is_limited=True, **lengths)

    def subsets(self) -> st.SearchStrategy[tuple[str, ...]]:
        """Return a strategy for the fault kinds of one example (swarm testing, Groce et al. 2012).

        With many kinds, at least half of the draws choose at most three, because some bugs need two
        particular faults in quick succession.
        """
        flags = st.tuples(*(st.sampled_from((False, True)) for _ in self.kinds))
        subsets = flags.map(lambda on: tuple(compress(self.kinds, on)))
        if len(self.kinds) > _MANY_KINDS:
            few_kinds = st.lists(pick(self.kinds), min_size=1, max_size=3, unique=True)
            subsets = few_kinds.map(lambda chosen: tuple(sorted(chosen, key=self.kinds.index))) | subsets
        # A subset that is empty or has only repairs would inject nothing, so use all kinds instead.
        return subsets.map(lambda kinds: kinds if set(kinds) - ENDS else self.kinds)
