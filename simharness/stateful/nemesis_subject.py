"""Show the example of a property to the nemesis (`search/nemesis/`), and propose the nemesis' faults to the rules.

The whole time for faults is one window. Cues come from the messages that the run delivers, so the peers
need not record any event. A *client* is a peer that has recorded an `Operation`.
"""

from collections.abc import Callable, Iterator
from typing import Final

from simharness.search.nemesis.fault_timing import FaultTiming
from simharness.search.nemesis.leaders import Leaders
from simharness.search.nemesis.plans import Cue, Window
from simharness.search.nemesis.subject import MessageCounts, Moment
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.triggers import After
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.units import NS_PER_MS

_LEADER_POLL_NS: Final = 10 * NS_PER_MS
"""The shortest time between two calls of the user's function."""


class PropertySubject:
    """The `Subject` of a property. Its faults have fixed times.

    Args:
        stepper: Has the run, and takes the proposals. Without an observer, the run's messages give no cues.
        window: The time for faults, and their limits.
        timing: Knows when the hosts work.
        name_leader: Calls the user's function that names the leader. None to guess it.
    """

    is_working = True
    served_ns = 0

    def __init__(
        self, stepper: TimeStepper, window: Window, timing: FaultTiming, name_leader: Callable[[], str | None] | None
    ) -> None:
        self._run = run = stepper.run
        self._stepper = stepper
        self.window = window
        self._timing = timing
        self._name_leader = name_leader
        self._deliveries = [] if run.effects is None else run.effects.deliveries
        self._leaders = Leaders([] if run.effects is None else run.effects.leaders)
        self.shards = self.parents = ()
        self.members_agree = True
        self._message_counts = MessageCounts()
        self._deliveries_read = 0
        self._records_read = 0
        self._next_poll_ns = 0
        self._proposed: list[Mutation] = []

    @property
    def servers(self) -> tuple[str, ...]:
        """The peers that are not clients, or all peers if each one is also a client."""
        peers = self._run.fault_state.peers
        clients = self._run.clients
        return tuple([peer for peer in peers if peer not in clients]) or peers

    @property
    def leader(self) -> str | None:
        """The latest known or guessed leader."""
        return self._leaders.current

    def advance_once(self, limit_ns: int) -> list[Moment]:
        """Advance until just after the engine's next entry. Whole milliseconds read better in a file."""
        run = self._run
        run.advance(min(limit_ns, (max(run.now_ns, run.next_ns) // NS_PER_MS + 1) * NS_PER_MS))
        moments = [*self._read_deliveries(), *self._read_events()]
        if self._timing.has_worked(run):
            moments.append(Moment(Cue.WORK))
        if self._name_leader is not None and run.now_ns >= self._next_poll_ns:
            self._next_poll_ns = run.now_ns + _LEADER_POLL_NS
            self._leaders.name(self._name_leader(), run.now_ns)
        if successor := self._leaders.take_successor():
            moments.append(Moment(Cue.LEADER_CHANGE, successor))
        return moments

    def _read_deliveries(self) -> Iterator[Moment]:
        unread = self._deliveries[self._deliveries_read :]
        self._deliveries_read += len(unread)
        servers = self.servers if unread else ()
        for delivery in unread:
            if delivery.source not in servers:
                continue
            if delivery.target not in servers:
                yield Moment(Cue.REPLY, delivery.source, delivery.target)
                continue
            if self._name_leader is None:
                self._leaders.guess(delivery.source, delivery.target, delivery.sent_at_ns, delivery.at_ns)
            if self._message_counts.add(delivery.message_kind):
                yield Moment(Cue.MESSAGE, delivery.source, delivery.target)

    def _read_events(self) -> Iterator[Moment]:
        named_events = self.window.allowed.events
        if not named_events:
            return
        unread = self._run.records[self._records_read :]
        self._records_read += len(unread)
        for record in unread:
            if not isinstance(record, EventRecord) or record.host_id not in self.window.state.exposed:
                continue
            if record.event["kind"] in named_events:
                yield Moment(Cue.EVENT, record.host_id)

    def has_backlog_of(self, kind: str) -> bool:
        """Return False, because each fault of a property takes effect at its time."""
        del kind
        return False

    def inject(self, mutation: Mutation, trigger: After | None) -> None:
        """Propose a mutation for its time. No moment of a property has a trigger."""
        del trigger
        if mutation not in self._proposed:  # overlapping cuts share their heal
            self._proposed.append(mutation)
            self._stepper.propose(mutation)
