"""Show the example of a property to the nemesis (`search/nemesis/`).

The whole time for faults is one window. Cues come from the messages that the run delivers, so the peers
need not record any event. A *client* is a peer that has recorded an `Operation`.
"""

from collections.abc import Callable, Iterator
from typing import Final

from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.nemesis.leaders import Leaders
from simharness.search.nemesis.plans import Cue, Window
from simharness.search.nemesis.subject import MessageCounts, Moment
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.triggers import After
from simharness.support.units import NS_PER_MS

_MAX_STEPS: Final = 128
_LEADER_POLL_NS: Final = 10 * NS_PER_MS
"""The shortest time between two calls of the user's function."""


class PropertySubject:
    """The `Subject` of a property. Its faults have fixed times.

    Args:
        run: The run. It must have an observer.
        allowed: The property's faults.
        last_ns: No fault begins at this time or later.
        name_leader: Calls the user's function that names the leader. None to guess it.
        due_kinds: As in `Window`.
    """

    is_working = True
    served_ns = 0

    def __init__(
        self,
        run: Simulation,
        allowed: Faults,
        last_ns: int,
        name_leader: Callable[[], str | None] | None,
        due_kinds: tuple[str, ...] = (),
    ) -> None:
        assert run.delays is not None
        self._run = run
        self._name_leader = name_leader
        self._deliveries = run.delays.deliveries
        self._leaders = Leaders(run.delays.leaders)
        self.shards = self.parents = ()
        self.members_agree = True
        self.window = Window(
            allowed=allowed,
            allowed_ends=allowed.kinds,
            state=run.fault_state,
            start_ns=allowed.from_ns,
            work_ns=max(0, last_ns - allowed.from_ns),
            last_ns=last_ns,
            max_steps=_MAX_STEPS,
            has_listed_faults=False,
            due_kinds=due_kinds,
        )
        self._message_counts = MessageCounts()
        self._deliveries_read = 0
        self._records_read = 0
        self._next_poll_ns = 0
        self._injected: list[Mutation] = []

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
        """Add a mutation at its time. No moment of a property has a trigger."""
        del trigger
        if mutation not in self._injected:  # overlapping cuts share their heal
            self._injected.append(mutation)
            self._run.inject(mutation)
