"""Run a scenario step by step while a search adds faults to it.

A search does not know the faults of an example in advance: it advances the run, looks at the
state, and injects the next fault. `Simulation` wraps the engine for this, and keeps track of what
was injected so that `scenario` can return a file that reproduces the run.

A *mutation* is a fault, a repair (the "end" of a fault) or a command, at a fixed time. A
*triggered* mutation waits for the nth occurrence of an event instead. The *quiet phase* is the
fault-free end of a run, in which the system must recover.

A *template* builds assertions from `Facts` about the run, such as its faults and its end time. The
facts change as the run proceeds, so assertions are bound again each time they are needed.
"""

from bisect import insort
from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from simharness.search.coverage.goals import Goals
from simharness.search.coverage.vacuity import goals_of_templates
from simharness.search.declared_assertions import Declared, bind_assertions, deadline_ns, with_named_checks
from simharness.search.example.safety_monitor import SafetyMonitor
from simharness.search.example.triggered_faults import TriggeredFaults
from simharness.search.faults.effects import Effects
from simharness.search.faults.state import FaultState
from simharness.search.shrink.passes import cut_at, with_assertions
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.templates import Facts
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits, Termination
from simharness.simulator.engine.records import OPERATION, MutationRecord, Record, requested_events
from simharness.simulator.hosts.host import Answer, Host
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import MemorySink, Run, engine_for, kinds_of, simulate
from simharness.simulator.scenario.assertions import Assertion, worst_outcome
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario, SnapshotDecl
from simharness.simulator.scenario.triggers import Site, Triggered
from simharness.support.errors import EngineAbort
from simharness.support.units import NS_PER_S

_AT_NS: Final = attrgetter("at_ns")


class Simulation:
    """A run in progress.

    Alternate `advance` and `inject`, optionally call `heal_all`, and end with `finish`. After an
    `EngineAbort`, `aborted` returns the partial run. Call `close` to abandon a run.

    Between calls, the engine has dispatched everything before `now_ns` and nothing at `now_ns`,
    so a mutation can still be injected at that time.

    Every input to the engine must also reach the file that `scenario` returns, or that file would
    replay a different run. So add inputs only through these methods:

    - `inject` holds a timed mutation in `_scheduled` until it is due, then adds it to `mutations`;
    - `inject_after` adds to `triggered`;
    - `snapshot` adds to `_snapshots`.

    Args:
        base: The scenario to start from. Its faults are injected when their time comes.
        kinds: The registry of its host kinds.
        declared: The property's assertions.
        effects: Observes the deliveries, and the effects of the faults.
        limits: The limits after which the run is aborted.
        exposed: The ids and host kinds of the peers that faults may hit; () for all peers.

    Raises:
        InputError: If the base names an unknown kind, or has no peer that faults may hit.
    """

    def __init__(
        self,
        base: Scenario,
        kinds: KindRegistry,
        declared: tuple[Declared, ...],
        effects: Effects | None = None,
        limits: Limits = DEFAULT_LIMITS,
        exposed: Collection[str] = (),
    ) -> None:
        self._scheduled = sorted(base.mutations, key=_AT_NS)
        """Future mutations, sorted by time. They are held back so that `fault_state` sees them in order."""
        self.abort: EngineAbort | None = None
        """The error that has aborted the run. A rule may have caught it."""
        triggered = base.triggered
        base = msgspec.structs.replace(base, mutations=(), triggered=())
        declared = with_named_checks(declared)
        assertions = bind_assertions(declared, Facts(scenario=base))
        self._base = msgspec.structs.replace(
            base, assertions=assertions, early_terminate_on_all_assertions_resolved=False
        )
        self._declared = declared
        self._kinds = kinds
        self._limits = limits
        self.effects = effects
        self._sink = MemorySink()
        self._monitor = SafetyMonitor(self._sink.records)
        self._failed_assertion: Assertion | None = None
        """The first safety assertion that `newly_failed` has found."""
        self._engine = engine_for(self._base, kinds, self._sink, observer=effects, limits=limits)
        self.fault_state = FaultState(base, kinds_of(base, kinds), exposed)
        """The faults in force at `now_ns`, which determine what can be injected next."""
        if effects is not None:
            self.fault_state.message_kinds = effects.message_kinds
        self.now_ns = 0
        self._is_over = False
        self.mutations: list[Mutation] = []
        """The mutations that have been passed to the engine, in order."""
        self.triggered: tuple[Triggered, ...] = ()
        self._strike_events: set[str | None] = set()
        """The `strike_event` of each fault so far."""
        self._records_seen = 0  # the number of records whose mutations are in `fault_state`
        self._snapshots: list[SnapshotDecl] = []
        self.quiet_from_ns: int | None = None
        self.inject_after(*triggered)
        self.advance(0)

    @property
    def base(self) -> Scenario:
        """The scenario without faults, with the assertions as they were bound before the run."""
        return self._base

    @property
    def records(self) -> Sequence[Record]:
        """The records of the run so far, in the order of emission."""
        return self._sink.records

    def advance(self, to_ns: int) -> None:
        """Dispatch everything before `to_ns`.

        Raises:
            EngineAbort: If the run is aborted. `now_ns` is `to_ns` even then, so that the scenario file lasts until the abort.
        """
        self._check_open()
        while self._scheduled and self._scheduled[0].at_ns <= to_ns:
            self._run_until(self._scheduled[0].at_ns)
            self.inject(self._scheduled.pop(0))
        self._run_until(to_ns)

    def _run_until(self, to_ns: int) -> None:
        self.now_ns = to_ns
        try:
            self._engine.run_until(to_ns)
        except EngineAbort as abort:
            self.abort = abort
            raise
        # Undeclared mutations (index -1), such as triggered ones and the steps of a restart,
        # bypass `inject`, so read them from the records.
        for record in self._sink.records[self._records_seen :]:
            if isinstance(record, MutationRecord) and record.index < 0:
                self.fault_state.follow(record.mutation)
        self._records_seen = len(self._sink.records)

    @property
    def script_end_ns(self) -> int:
        """The time of the last scheduled mutation, or 0 if none is pending."""
        return self._scheduled[-1].at_ns if self._scheduled else 0

    @property
    def next_ns(self) -> int:
        """The earliest time at which anything may happen."""
        return min([self._engine.next_ns, *map(_AT_NS, self._scheduled[:1])])

    @property
    def has_ended(self) -> bool:
        """Whether the engine has terminated, for example because a service test's function returned."""
        return self._engine.termination is not None

    @property
    def answers(self) -> Mapping[int, Answer]:
        """The hosts' answers to commands so far, keyed by the command's index in `mutations`."""
        return self._engine.answers

    @property
    def dispatches(self) -> int:
        """How many entries the engine has dispatched."""
        return self._engine.dispatches

    def running_hosts(self) -> dict[str, Host]:
        """Return the hosts of the peers that are not killed, by id."""
        return self._engine.running_hosts()

    @property
    def event_counts(self) -> Mapping[str, int]:
        """The number of events of each kind at the peers that faults may hit, without the strikes of faults."""
        counts = self._engine.event_counts
        peers = self.fault_state.recorders
        numbers = {kind: counts.number(kind, peers) for kind in counts.kinds() if kind not in self._strike_events}
        return {kind: number for kind, number in numbers.items() if number}

    @property
    def clients(self) -> tuple[str, ...]:
        """The peers that have recorded an `Operation`."""
        return tuple([peer for peer in self.fault_state.peers if self._engine.event_counts.number(OPERATION, (peer,))])

    def visits(self, site: Site) -> int:
        """Return how many visits a site has had."""
        return self._engine.event_counts.number(site)

    def since(self, event: str) -> int:
        """Return the nanoseconds since the latest event of a kind, at the peers that faults may hit."""
        return self.now_ns - self._engine.event_counts.latest(event, self.fault_state.recorders)[0]

    def inject_after(self, *triggered: Triggered) -> None:
        """Add triggered mutations. Each may wait for a future event, or follow the latest event of its kind."""
        for entry in triggered:
            self._engine.inject_after(entry)
            self._strike_events.add(entry.mutation.strike_event)
        self.triggered = (*self.triggered, *triggered)

    def forget_waiting(self) -> None:
        """Remove the mutations whose event has not occurred."""
        self.triggered = self._engine.forget_triggered()

    def inject(self, mutation: Mutation) -> None:
        """Add a mutation dated now or later."""
        self._check_open()
        if mutation.at_ns > self.now_ns:
            insort(self._scheduled, mutation, key=_AT_NS)
            return
        self._engine.inject(mutation)
        self.mutations.append(mutation)
        self._strike_events.add(mutation.strike_event)
        self.fault_state.follow(mutation)

    def snapshot(self, at_ns: int) -> None:
        """Request a snapshot of every live host, now or later."""
        request = SnapshotDecl(at_ns=at_ns)
        self._engine.inject(request)
        self._snapshots.append(request)

    def newly_failed(self) -> Assertion | None:
        """Return a safety assertion that has failed since the last call, or None. This affects `scenario`.

        Raises:
            EngineAbort: If an assertion reads a snapshot that is not a JSON object.
        """
        # Include future mutations: a template may ignore a fault that is going to be repaired.
        mutations = (*self.mutations, *self._scheduled)
        facts = Facts(scenario=self._base, quiet_from_ns=self.quiet_from_ns, mutations=mutations)
        prefix = msgspec.structs.replace(
            self._base,
            duration_ns=self.now_ns,
            mutations=tuple(self.mutations),
            triggered=self.triggered,
            assertions=bind_assertions(self._declared, facts),
        )
        try:
            failed = self._monitor.first_failed(prefix)
        except EngineAbort as abort:
            self.abort = abort
            raise
        if self._failed_assertion is None:
            self._failed_assertion = failed
        return failed

    def heal_all(self, quiet_ns: int) -> None:
        """End every fault, then run a quiet phase of `quiet_ns`, with a snapshot every second and at the end.

        The saved scenario must remain valid after the user changes the code. A trigger event may then
        occur later or at another peer, and its fault must still be over before the quiet phase.
        """
        self.forget_waiting()
        faults = TriggeredFaults(
            triggered=self.triggered, records=self.records, base=self._base, exposed=self.fault_state.exposed
        )
        due_times = faults.due_times()
        fired_times = [due_ns + 1 for due_ns in due_times.values()]
        self.advance(max([self.now_ns, *fired_times]))

        repaired_ns = self.now_ns
        for mutation in dict.fromkeys(
            (*self.fault_state.ends_of_all(repaired_ns), *faults.missing_repairs(repaired_ns))
        ):
            self.inject(mutation)
        # Wait as long as each fault could last at any peer. Otherwise the trigger deadlines would
        # exclude the events of this very run.
        expiry_times = [due_ns + faults.max_duration_ns(entry) for entry, due_ns in due_times.items()]
        self.advance(max([self.now_ns, self.fault_state.busy_until_ns, *expiry_times]))

        self.quiet_from_ns = self.now_ns
        self.triggered = faults.with_deadlines(repaired_ns=repaired_ns, quiet_from_ns=self.now_ns)
        self._run_quiet_phase(quiet_ns)

    def _run_quiet_phase(self, quiet_ns: int) -> None:
        end_ns = self.now_ns + quiet_ns
        for at_ns in range(self.now_ns + NS_PER_S, end_ns, NS_PER_S):
            self.snapshot(at_ns)
        self.snapshot(end_ns)
        self.advance(end_ns)

    def scenario(self, name: str) -> Scenario:
        """Return a scenario that reproduces this run so far.

        The scenario lasts until now, or until the latest deadline of its assertions. If `newly_failed`
        has found a failure, only that assertion is kept, because correct code may fail the others
        in a run that ends early.
        """
        facts = self._facts(max(self.now_ns, self._base.default_tick_period_ns, 1))
        failed = self._failed_assertion
        if isinstance(failed, EventCount):  # its maximum was exceeded; the minimum needs a full run
            failed = msgspec.structs.replace(failed, min=None)
        if failed is None:
            claims = bind_assertions(self._declared, facts)
        else:
            claims = cut_at(msgspec.structs.replace(self._base, assertions=(failed,)), facts.end_ns).assertions
        end_ns = max([facts.end_ns, *map(deadline_ns, claims)])
        declared = (snapshot for snapshot in self._base.snapshots if snapshot.at_ns <= end_ns)
        scenario = msgspec.structs.replace(
            self._base,
            name=name,
            duration_ns=end_ns,
            mutations=tuple(self.mutations),
            triggered=self.triggered,
            snapshots=(*declared, *self._snapshots),
            assertions=bind_assertions(self._declared, self._facts(end_ns)),
        )
        return scenario if failed is None else with_assertions(scenario, claims, scenario.assertions)

    def _facts(self, end_ns: int) -> Facts:
        return Facts(
            scenario=self._base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=tuple(self.mutations)
        )

    def goals(self, end_ns: int) -> Goals:
        """Return whether each template gives an assertion for a run that ends at this time."""
        return goals_of_templates(self._declared, self._facts(end_ns))

    def followed_events(self) -> list[str]:
        """Return the kind of each event that has triggered a fault so far."""
        return [entry.after.event for entry in self._engine.applied_triggers() if not entry.mutation.is_end(self._base)]

    def aborted(self, name: str, abort: EngineAbort) -> Run:
        """Return the run up to the error that has aborted it."""
        ended = self._engine.termination or Termination(reason="aborted", at_ns=self.now_ns, detail=str(abort))
        return Run(self.scenario(name), self._sink.records, ended, abort)

    def refuse_steps(self) -> None:
        """Make `advance` and `inject` raise `EngineAbort`, so that clean-up code cannot change a finished run."""
        self._is_over = True

    def _check_open(self) -> None:
        if self._is_over:
            raise EngineAbort(rule="inject-after-end", detail="the run is over", at_ns=self.now_ns)

    def close(self) -> None:
        """Close the hosts of an abandoned run."""
        self._engine.close()

    def finish(self, name: str) -> Run:
        """End the run and return it with its scenario.

        Raises:
            EngineAbort: If the run is aborted.
        """
        scenario = self.scenario(name)
        try:
            return self._with_requested_events(
                Run(scenario, self._sink.records, self._engine.finish(scenario.duration_ns))
            )
        except EngineAbort as abort:
            self.abort = abort
            raise

    def _with_requested_events(self, run: Run) -> Run:
        """Repeat a run if its final assertions request other events than those with which it began.

        A template can add an assertion late, and a failure removes all the other assertions.
        """
        if requested_events(run.scenario) == requested_events(self._base):
            return run
        repeated = simulate(run.scenario, self._kinds, limits=self._limits)
        if self._failed_assertion is not None and worst_outcome(repeated.verdicts) != "Fail":
            return run  # nondeterministic code must not lose its failure
        return repeated
