"""The isolation levels, and the anomalies that each level forbids.

The names that start with G are from Adya, "Weak Consistency", 1999. G-nonadjacent is Elle's name for the cycles that
snapshot isolation forbids according to Cerone and Gotsman, "Analysing Snapshot Isolation", 2016.
"""

from enum import Enum
from typing import Final, Literal, NamedTuple, get_args

from simharness.simulator.checks.histories.operations import Operation

Level = Literal["read committed", "snapshot isolation", "serializable", "strict serializable"]
LEVELS: Final[tuple[Level, ...]] = get_args(Level)
"""From weakest to strongest. Each level forbids all anomalies that the weaker levels forbid."""


class Anomaly(Enum):
    """A way to violate isolation, with its title and the weakest level that forbids it."""

    UNKNOWN_ELEMENT = ("Unknown element", "read committed")
    DUPLICATE_ELEMENT = ("Duplicate element", "read committed")
    INTERNAL = ("Internal inconsistency", "read committed")
    INCOMPATIBLE_ORDERS = ("Incompatible orders", "read committed")
    MISORDERED_APPENDS = ("Misordered appends", "read committed")
    G0 = ("G0 (dirty write)", "read committed")
    G1A = ("G1a (aborted read)", "read committed")
    G1B = ("G1b (intermediate read)", "read committed")
    G1C = ("G1c (circular information flow)", "read committed")
    LOST_UPDATE = ("G-single (lost update)", "snapshot isolation")
    NON_REPEATABLE_READ = ("G-single (non-repeatable read)", "snapshot isolation")
    G_SINGLE = ("G-single (read skew)", "snapshot isolation")
    G_NONADJACENT = ("G-nonadjacent (such as a long fork)", "snapshot isolation")
    G2_ITEM = ("G2-item (write skew)", "serializable")
    REAL_TIME = ("Real-time cycle (such as a stale read)", "strict serializable")

    def __init__(self, title: str, weakest_level: Level) -> None:
        self.title = title
        self.weakest_level = weakest_level

    def is_forbidden_at(self, level: Level) -> bool:
        """Tell whether a history with this anomaly violates `level`."""
        return LEVELS.index(level) >= LEVELS.index(self.weakest_level)


class Violation(NamedTuple):
    """One occurrence of an anomaly. `operations` and `reasons` are as in `Judgement`."""

    anomaly: Anomaly
    description: str
    operations: tuple[Operation, ...]
    reasons: tuple[str, ...] = ()
