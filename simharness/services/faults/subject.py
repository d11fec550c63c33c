"""Show the run of a service test to the nemesis (`search/nemesis/`).

The fault list tries one fixed fault at a time. The plans of the nemesis cover what it leaves out:
overlapping faults, other durations, and kinds such as stalls or clock errors. `ExampleJob` runs a plan
in each example that the planner marks as random.

Each `world.faults` block is one window, and its `FaultsBegan` event has its options. A fault is saved
relative to an event, so that it stays in its block when shrinking or a fix changes the timing:

- after a message of a client, as in "restart the receiver just after the third `POST /orders`";
- or else after the start of the block. Members exchange so many messages that any change would move
  "the 347th heartbeat" far more than it moves a time.

On exit, a block asks when its faults end. The search and a replay must get the same answer, so the search
adds faults that are timed from `FaultsBegan` only until `WorkloadEnded`.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from simharness.processes.shared.interactions import (
    INTERACTION,
    Interaction,
    RequestEffect,
    Site,
    interaction_of,
)
from simharness.processes.shared.program_events import program_output
from simharness.processes.shared.service_events import (
    ACTION_BEGAN,
    ACTION_ENDED,
    FAULT_WITHOUT_EFFECT,
    FAULTS_BEGAN,
    FAULTS_ENDED,
    LEADER_NAMED,
    MEMBERS_AGREE,
    TEST_PEER,
    WORKLOAD_ENDED,
    ActionOutcome,
)
from simharness.search.example.simulation import Simulation
from simharness.search.faults.state import FaultState
from simharness.search.nemesis.leaders import Leaders
from simharness.search.nemesis.minority import Minority
from simharness.search.nemesis.plans import Cue, Window, kinds_of_turn, turns_per_round
from simharness.search.nemesis.subject import MessageCounts, Moment, Shard
from simharness.services.faults.block_options import faults_of_block, longest_ns
from simharness.services.faults.failovers import Writes
from simharness.services.faults.planned_example import Outline, PlanChoices
from simharness.services.faults.variant_faults import IN_FLIGHT_NS, peers_with_power_loss, with_grace
from simharness.services.shared.operator_faults import OperatorAction, Upgrade
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.shared.service_table import pace_of, table_of
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import STATUS_EVENT
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.faults.custom import FAULT_APPLIED
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.triggers import After, Triggered
from simharness.support.units import NS_PER_MS, NS_PER_S, U63_MAX

_MIN_STEPS: Final = 6
_WORK_PER_STEP_NS: Final = 2 * NS_PER_S
"""A longer workload allows more steps. Each one makes a failure more expensive to shrink."""
_DELAYED_WORK_NS: Final = 20 * NS_PER_S
"""Faults delay the work, so they may begin this long after it would have ended, which allows for a few timeouts."""
_WORK_PER_DENSE_STEP_NS: Final = 250 * NS_PER_MS
_FAILOVERS_AFTER_OWN_WORK: Final = 4
"""How long faults may outlast the test's own `seconds`, which may be shorter than one failover."""
_SOON_AFTER_REPLY_NS: Final = 20 * NS_PER_MS
"""A dense plan that has rested resumes when a write succeeds. Its fault then depends on that reply, and not on the time."""
_MAX_UNFINISHED: Final = 2
"""The user's own faults run one at a time, and take as long as they need. One may wait behind the one that runs."""
_MAX_UNFINISHED_ACTIONS: Final = 4
"""Actions run at the same time, and one at a paused member waits for its timeout."""
_NEW_LEADER_LINE: Final = re.compile(
    r"\b(bec[ao]m(e|ing)|entering|promot(ed|ing)|transition to|self is new)\b.{0,40}\b(leader|primary|master)\b|election won",
    re.IGNORECASE,
)
"""Guesses from a member's output that it has become the leader. A poll notices that too late to aim at it."""
_DELIVERIES_BEFORE_BLOCK: Final = 200
"""The first guess of the leader needs some earlier traffic, but not the elections during the start."""


class ServiceSubject:
    """The `Subject` of a service test. `outline` is what the baseline has shown."""

    def __init__(self, run: Simulation, host_kinds: KindRegistry, outline: Outline, choices: PlanChoices) -> None:
        assert run.effects is not None
        self._run = run
        self._host_kinds = host_kinds
        self._outline = outline
        self._choices = choices
        self._services = table_of(run.base).service_by_peer()
        services = table_of(run.base).services
        self._restarting_peers = {peer for peer, name in self._services.items() if services[name].restart != "no"}
        self._corrupted = Minority(self._services)
        self._writes = Writes()
        self.served_ns = 0
        self._deliveries = run.effects.deliveries
        self._leaders = Leaders(run.effects.leaders)
        self.servers = outline.cluster or tuple([peer.id for peer in run.base.peers if peer.id != TEST_PEER])
        self.window: Window | None = None
        self.is_working = False
        self.members_agree = True
        self.parents: tuple[str, ...] = ()
        self._members_by_group: dict[str, dict[str, None]] = {}
        commands = {peer.id: peer.kind_config.get("command", ()) for peer in run.base.peers}
        self._outdated = [
            peer for peer, new in table_of(run.base).new_programs().items() if new not in commands[peer][:1]
        ]
        """The replicas that start with the older program."""
        self._block: Mapping[str, Any] = {}
        """The `FaultsBegan` event of the latest block."""
        self._block_count = 0
        self._records_read = 0
        self._deliveries_read = 0
        self._visit_counts = Counter[Site]()
        """The visits so far. Like a trigger's `nth`, it counts across blocks."""
        self._message_counts = MessageCounts()
        self._write_reply: tuple[int, After] | None = None
        """The time and the trigger of the latest reply to a write."""
        self._unfinished: list[tuple[str, str]] = []
        """The kind and the peer of each injected `ServiceFault` whose `apply` has not ended."""

    @property
    def leader(self) -> str | None:
        """The latest known or guessed leader."""
        return self._leaders.current

    @property
    def shards(self) -> list[Shard]:
        """The groups that have had a leader, if there are several."""
        leaders = self._leaders.by_group
        shards = [Shard(leader, tuple(self._members_by_group.get(group, ()))) for group, leader in leaders.items()]
        return shards if len(shards) > 1 else []

    def advance_once(self, limit_ns: int) -> list[Moment]:
        """Run one instant, so that a fault can come right after its message."""
        run = self._run
        run.advance(min(limit_ns, max(run.now_ns, run.next_ns) + 1))
        unread = run.records[self._records_read :]
        self._records_read += len(unread)
        moments = [moment for record in unread if isinstance(record, EventRecord) for moment in self._read(record)]
        self._guess_leader()
        if successor := self._leaders.take_successor():
            moments.append(Moment(Cue.LEADER_CHANGE, successor))
        return moments

    def _read(self, record: EventRecord) -> Iterator[Moment]:
        if (visit := interaction_of(record.event)) is not None:
            yield from self._moments_of(visit)
        elif record.host_id == TEST_PEER:
            yield from self._moments_of_test(record)
        elif self._choices.failover_ms and _NEW_LEADER_LINE.search(program_output(record.event) or ""):
            yield Moment(Cue.LEADER_CHANGE, record.host_id)

    def _moments_of_test(self, record: EventRecord) -> Iterator[Moment]:
        event = record.event
        if event["kind"] == ACTION_BEGAN:
            yield Moment(Cue.ACTION_BEGUN, event["peer"])
        elif event["kind"] == ACTION_ENDED:
            yield Moment(
                Cue.ACTION_REFUSED if event["outcome"] == ActionOutcome.REFUSED else Cue.ACTION_DONE, event["peer"]
            )
        elif self._writes.is_acknowledged_by(event):
            self.served_ns = record.virtual_time_ns
            yield Moment(Cue.WRITE)
        else:
            self._follow_test(record)

    def _follow_test(self, record: EventRecord) -> None:
        kind = record.event["kind"]
        if kind == FAULTS_BEGAN:
            self._begin_block(record)
        elif kind == LEADER_NAMED:
            self._leaders.name(record.event["leader"], record.virtual_time_ns, record.event.get("group", ""))
        elif kind == STATUS_EVENT:
            members = self._members_by_group.setdefault(record.event["status"].get("group", ""), {})
            members[record.event["member"]] = None
        elif kind == MEMBERS_AGREE:
            self.members_agree = record.event["agree"]
        elif kind == WORKLOAD_ENDED:
            self.is_working = False
        elif kind == FAULTS_ENDED:
            self.window = None
        elif kind in (FAULT_APPLIED, FAULT_WITHOUT_EFFECT):
            with suppress(ValueError):  # the test has injected this fault itself
                self._unfinished.remove((record.event["fault"], record.event["peer"]))

    def _begin_block(self, record: EventRecord) -> None:
        self._block = block = record.event
        self._block_count += 1
        self._write_reply = None
        self.is_working = True
        self.window = None
        if not block["peers"]:
            return  # only the test function can be hit
        base = self._run.base
        # The state is never updated, since the nemesis knows which peers it has stopped.
        state = FaultState(base, kinds_of(base, self._host_kinds), block["peers"])
        kinds = tuple([kind for kind in block["faults"] if fault_class(kind).is_possible(state)])
        kinds = tuple(
            [kind for kind in kinds if kind != OperatorAction.kind and (kind != Upgrade.kind or self._outdated)]
        )
        failover_ms = self._choices.failover_ms if "workload" in block else 0
        if not (kinds or (failover_ms and block["actions"])):
            return
        self._corrupted.limit = block.get("max_corrupted")
        turn = self._choices.turn
        has_listed_faults = not (self._outline.cluster or failover_ms)
        due_kinds: tuple[str, ...] = ()
        if kinds and turn is not None and (failover_ms or turn < turns_per_round(kinds)):
            due_kinds = kinds_of_turn(kinds, turn, self._choices.search_seed, by_weight=not has_listed_faults)
        work_ns = self._outline.work_ns_of(self._block_count - 1)
        can_lose_power = peers_with_power_loss(base)
        self.window = Window(
            allowed=replace(faults_of_block(block, failover_ms), kinds=kinds),
            allowed_ends=None,
            state=state,
            start_ns=record.virtual_time_ns,
            work_ns=work_ns,
            last_ns=record.virtual_time_ns + work_ns + _DELAYED_WORK_NS,
            max_steps=_MIN_STEPS + work_ns // _WORK_PER_STEP_NS,
            has_listed_faults=has_listed_faults,
            due_kinds=due_kinds,
            message_sites=self._outline.sites_of(self._block_count - 1) if has_listed_faults else 0,
            corrupted=self._corrupted,
            outdated=tuple([peer for peer in self._outdated if peer in block["peers"]]),
            services_with_power_loss={peer: name for peer, name in self._services.items() if peer in can_lose_power},
        )
        if failover_ms:
            self.window = self._as_dense(self.window)

    def _as_dense(self, window: Window) -> Window:
        """Return the window of a workload."""
        block = self._block
        failover_ms = self._choices.failover_ms
        work_ns = block["workload"] or pace_of(self._run.base).work_ns or window.work_ns
        last_ns = window.start_ns + work_ns
        has_own_durations = not {"duration_ms", "down_ms"}.isdisjoint(block.get("ranges", ()))
        tail_ns = failover_ms * NS_PER_MS * (_FAILOVERS_AFTER_OWN_WORK if block["workload"] else 1)
        operated = tuple([peer for peer in block["members"] if peer in block["peers"]])
        return window._replace(
            actions={name: OperatorAction(peer="", name=name) for name in block["actions"] if operated},
            due_action=self._choices.due_action if operated and self._choices.due_action in block["actions"] else "",
            operated=operated,
            is_quiet=self._choices.is_quiet,
            expendable=tuple(block.get("expendable", ())),
            work_ns=work_ns,
            last_ns=last_ns,
            max_steps=_MIN_STEPS + work_ns // _WORK_PER_DENSE_STEP_NS,
            failover_ms=failover_ms,
            long_outage_ms=self._choices.long_outage_ms,
            max_duration_ms=longest_ns(block, "duration_ms") // NS_PER_MS,
            max_down_ms=longest_ns(block, "down_ms") // NS_PER_MS,
            last_end_ns=U63_MAX if has_own_durations else last_ns + tail_ns,
            has_one_server=len(self.servers) == 1,
        )

    def _moments_of(self, visit: Interaction) -> Iterator[Moment]:
        # A correct service may exit when it loses a child, so it must have a restart policy.
        self.parents = tuple([peer for peer in visit.parents if peer in self._restarting_peers])
        site = visit.site
        self._visit_counts[site] += 1
        nth = self._visit_counts[site]
        exposed = self._block["peers"] if self._block else ()
        # The engine can attach a fault only to a site's latest visit, and one instant may have several.
        if nth != self._run.visits(site):
            return
        if not (visit.peer in exposed or visit.other_peer in exposed):
            return
        trigger = After(event=INTERACTION, site=site, nth=nth)
        if site.type == "event":
            yield Moment(Cue.EVENT, visit.peer, None, trigger)
        if visit.peer == visit.other_peer:
            return  # it is no message between two peers
        cluster = self._outline.cluster
        if visit.peer in cluster and visit.other_peer in cluster:
            if self._message_counts.add(site):
                yield Moment(Cue.MESSAGE, visit.peer, visit.other_peer, None if self.is_working else trigger)
            return
        if site.type == "reply" and visit.effect.can_write:
            self._write_reply = (self._run.now_ns - 1, trigger)
            yield Moment(Cue.REPLY, visit.peer, visit.other_peer, trigger)
        if not cluster and visit.effect is not RequestEffect.ROUTINE and self._message_counts.add(site):
            yield Moment(Cue.MESSAGE, visit.peer, visit.other_peer, trigger)

    def _guess_leader(self) -> None:
        cluster = self._outline.cluster
        if self.window is None or self._block.get("has_leader"):
            return
        first_unread = max(self._deliveries_read, len(self._deliveries) - _DELIVERIES_BEFORE_BLOCK)
        self._deliveries_read = len(self._deliveries)
        for delivery in self._deliveries[first_unread:]:
            if delivery.source in cluster and delivery.target in cluster:
                self._leaders.guess(delivery.source, delivery.target, delivery.sent_at_ns, delivery.at_ns)

    def has_backlog_of(self, kind: str) -> bool:
        """Tell whether this is an action or a kind of the user's, and enough of those are unfinished."""
        actions = sum(unfinished == OperatorAction.kind for unfinished, _ in self._unfinished)
        if kind == OperatorAction.kind:
            return actions >= _MAX_UNFINISHED_ACTIONS
        return len(self._unfinished) - actions >= _MAX_UNFINISHED and issubclass(fault_class(kind), ServiceFault)

    def inject(self, mutation: Mutation, trigger: After | None) -> None:
        """Add a mutation that follows `trigger`, which has just occurred, or else an earlier event."""
        if isinstance(mutation, ServiceFault):
            self._unfinished.append((mutation.kind, mutation.peer))
        event_ns, trigger = (self._run.now_ns - 1, trigger) if trigger else self._earlier_event()
        # Round up, because whole microseconds read better in a file.
        delay_ns = (mutation.at_ns - event_ns + IN_FLIGHT_NS - 1) // IN_FLIGHT_NS * IN_FLIGHT_NS
        fault = with_grace(replace(mutation, at_ns=0), TEST_PEER, self._block, self._run.base)
        self._run.inject_after(Triggered(after=replace(trigger, delay_ns=delay_ns), mutation=fault))

    def _earlier_event(self) -> tuple[int, After]:
        """Return the time and the trigger of a recent reply to a write, or else of the start of the block."""
        assert self.window is not None
        if self._write_reply and self.window.failover_ms:
            at_ns, trigger = self._write_reply
            assert trigger.site is not None
            if self._run.now_ns - at_ns < _SOON_AFTER_REPLY_NS and trigger.nth == self._run.visits(trigger.site):
                return self._write_reply
        return self.window.start_ns, After(event=FAULTS_BEGAN, nth=self._block_count)
