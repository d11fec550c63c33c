"""Collect the evidence of what faults did in one run, such as lost or delayed messages.

A partition between peers that never talk has tested nothing, so coverage only counts faults with a
visible effect. Each fault counts its effects in this evidence, with `Mutation.count_effects`.
"""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.fault_interfaces import Delivery, Evidence
from simharness.simulator.scenario.links import Delay
from simharness.simulator.scenario.mutations import Mutation


class LeaderChange(NamedTuple):
    """From `at_ns` on, `peer` is the leader."""

    at_ns: int
    peer: str
    is_guess: bool
    group: str = ""
    """The shard that it leads, if the system has several."""


class Effects(Evidence):
    """The evidence from one run, collected in two phases.

    During the run, the engine calls this object as its `DeliveryObserver`, to report what the
    records do not show. Afterwards, `complete` adds the recorded events and mutations. The queries
    are only valid after that.
    """

    def __init__(self) -> None:
        super().__init__()
        self.message_kinds: Counter[str] = Counter()
        self.leaders: list[LeaderChange] = []
        """The first leader and each change, as far as the search knows or guesses them."""
        self.mutations: Sequence[Mutation] = ()
        self.blocks: Sequence[range] = ()
        """As in `RunCoverage`. `count` in `coverage/counters.py` sets it."""
        self.effective: Sequence[Mutation] = ()
        """Those of `mutations` that had an effect. `count` in `coverage/counters.py` sets it."""

    def complete(self, events: Sequence[EventRecord], mutations: Sequence[Mutation]) -> None:
        """Add the events and the mutations of the run."""
        self.events = events
        self.mutations = mutations
        self.drops = [record for record in events if record.event["kind"] in ("DropOnSend", "DropOnDelivery")]

    # --- the observer ------------------------------------------------------------------------------------------------

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Store one delivery."""
        self.deliveries.append(Delivery(source, target, sent_at_ns, at_ns, delay, tag))
        self.message_kinds[tag] += 1

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """Store one duplicate delivery."""
        del source, target
        self.copied_at.append(at_ns)

    def held(self, host_id: str, at_ns: int) -> None:
        """Store one call that a pause suppresses."""
        self.held_calls.append((host_id, at_ns))

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Store one call with a wrong clock time."""
        del shown_ns
        self.skewed_calls.append((host_id, at_ns))
