"""The types that say which requests a run sends, and how it varies from the trial."""

from enum import Enum, auto
from typing import NamedTuple

from simharness.services.shared.service_table import ConsistencyTrial


class Order(NamedTuple):
    """Some requests of the block, by position, in the order in which a run sends them."""

    requests: tuple[int, ...]
    start: int
    """The test function runs up to this request, and is then cut off."""
    prelude: tuple[int, ...] = ()
    """The requests that are sent first. Their changes are not compared."""

    @classmethod
    def of(cls, *requests: int, has_prelude: bool = False) -> "Order":
        """Return an order that starts at its earliest request. A prelude has the requests between the two."""
        start = min(requests)
        prelude = tuple(range(start + 1, max(requests))) if has_prelude else ()
        return cls(requests, start, prelude)

    @classmethod
    def of_trial(cls, trial: ConsistencyTrial) -> "Order":
        """Return the requests of a trial."""
        return cls.of(*trial.requests, has_prelude=trial.has_prelude)

    def reversed(self) -> "Order":
        """Return the opposite order, from the same state."""
        return self._replace(requests=self.requests[::-1])


class Variation(Enum):
    """How a serial run differs from the trial, to show which values are noise."""

    NONE = auto()
    OTHER_SEED = auto()
    """Other seeds, ids and times. The services start again, because a process may seed its generators only once."""
    LATER = auto()
    """Only a later minute. A request that needs an id from the other request succeeds in no other variation."""
