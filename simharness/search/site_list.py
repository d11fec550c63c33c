"""`SiteList`: the single faults that one search tries, each a pair of a site and an outcome (ruling SV7)."""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Final, NamedTuple

from simharness.model.interactions import Site

MAX_MISSES: Final = 6
"""A pair is given up after so many examples that have aimed at it in vain. Its site may need rare arguments."""
_MAX_HIDDEN: Final = 3
"""A pair is also given up after so many examples that have failed for another reason. A failure may need no fault at all."""
MAX_SITES: Final = 200
"""Further sites are only counted. Without a limit, names that the readers take for no values would keep a list open for ever."""


class Outcome(Enum):
    """What can go wrong at a site. The value is a text for people."""

    REPLY_LOST = "the reply is lost"
    DIES_AFTER = "the caller dies after it"
    DIES_BEFORE = "the caller dies before it"
    HELD_BRIEFLY = "it is held briefly"
    REQUEST_LOST = "the request is lost"
    HELD_LONG = "it is held beyond timeouts"
    CALLER_PAUSED = "the caller is paused beyond timeouts"
    OTHER_EXITS = "the other process dies"
    OTHER_LOSES_POWER = "the other machine dies"
    STALLS = "it stalls"


class Rank(IntEnum):
    """The order of sites. Most bugs need a fault between two effects, so writes come first."""

    WRITE = 0
    """Also a request of which it is unknown whether it writes."""
    READ = 1
    HANDSHAKE = 2
    RECOVERY_FILE = 3
    """A change of a file that only occurs after a fault. The crash recovery of a database has dozens."""
    OWN_LINE = 4
    """A line of the test or its project that runs beside other threads or tasks."""
    LIBRARY_LINE = 5
    LONE_LINE = 6
    """A line that runs while its process has no other thread. A stall there can only race with a clock or another process."""


class Pair(NamedTuple):
    """One single fault."""

    site: Site
    outcome: Outcome

    def __str__(self) -> str:
        """Return a text for people, such as `worker to db: COMMIT (the reply is lost)`."""
        return f"{self.site} ({self.outcome.value})"


@dataclass
class Entry:
    """A pair, and what the search has done with it."""

    pair: Pair
    rank: Rank
    after: Pair | None = None
    """For a site of recovery code, which no run has reached without a fault: the fault that leads there."""
    tried_in: list[int] = field(default_factory=list)
    """The examples in which the fault has struck. The first example of a search is 1."""
    hidden_in: list[int] = field(default_factory=list)
    """The examples in which it has struck, but which have failed for another reason. They do not count as tried."""
    misses: int = 0
    """The examples that have aimed at the pair in vain, since a fault last struck at its site."""

    @property
    def is_unreached(self) -> bool:
        """Whether the search has given it up without having tried it."""
        return not self.tried_in and (self.misses >= MAX_MISSES or len(self.hidden_in) >= _MAX_HIDDEN)

    @property
    def is_open(self) -> bool:
        """Whether the search still has to try it."""
        return not self.tried_in and not self.is_unreached


class SiteList:
    """The list of one search. It grows as examples show new sites. Iteration gives the entries by rank, then as they were found."""

    def __init__(self) -> None:
        self._entries: dict[Pair, Entry] = {}
        self._pairs_at = Counter[Site]()
        self.unlisted: dict[Site, None] = {}
        """The sites beyond `MAX_SITES`. They count as not reached."""
        self.examples = 0
        """The examples whose results are in the list."""
        self.examples_with_effect = 0
        """Those of them in which a fault has had an effect."""
        self.shared_starts: set[str] = set()
        """The starts that they have shared. It is empty if each had its own."""
        self.copies = 0
        """Those of them that began from the snapshot of an earlier one. Only the summary may read this: it depends on real time."""
        self.processes = 1
        """The processes that have run them. This too depends on real time."""

    def __iter__(self) -> Iterator[Entry]:
        return iter(sorted(self._entries.values(), key=lambda entry: entry.rank))

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, pair: Pair) -> Entry | None:
        """Return the entry of a pair; None if it is not listed."""
        return self._entries.get(pair)

    @property
    def sites(self) -> list[Site]:
        """The sites, in the order of their entries."""
        return list(dict.fromkeys(entry.pair.site for entry in self))

    @property
    def is_done(self) -> bool:
        """Whether each pair was tried or given up. Before the first example nothing is known, so nothing is done."""
        return self.examples > 0 and not any(entry.is_open for entry in self._entries.values())

    def blame(self, example: int, sites: Collection[Site]) -> None:
        """Note that the failure of an example needs only these sites. It says nothing about its other pairs, so they stay open."""
        for entry in self._entries.values():
            if example in entry.tried_in and entry.pair.site not in sites:
                entry.tried_in.remove(example)
                entry.hidden_in.append(example)

    def add(self, pair: Pair, rank: Rank, after: Pair | None = None) -> None:
        """List a pair that an example could have tried. `after` is the fault that came before its site, if any did."""
        if (entry := self._entries.get(pair)) is not None:
            entry.rank = min(entry.rank, rank)
            entry.after = after and entry.after  # a site that needs no fault is no recovery code
        elif pair.site in self._pairs_at or len(self._pairs_at) < MAX_SITES:
            self._entries[pair] = Entry(pair, rank, after)
            self._pairs_at[pair.site] += 1
        else:
            self.unlisted[pair.site] = None
