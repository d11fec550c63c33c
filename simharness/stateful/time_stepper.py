"""Advance virtual time for a `SimulationMachine`, and stop wherever a fault ends or a proposal is due.

A *mutation* is anything injected into a run: a fault, a repair or a command. A *lasting* fault,
such as a partition, has no duration of its own and stays until a repair ends it. A *proposal* is a
mutation that the nemesis wants. A *step* is a call of the user's code, as opposed to a built-in rule.
"""

from bisect import insort
from collections.abc import Callable
from operator import attrgetter
from typing import Final, NamedTuple

from simharness.search.example.simulation import Simulation
from simharness.search.nemesis.nemesis import Nemesis
from simharness.simulator.hosts.host import Answer
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.support.units import NS_PER_MS

_AT_NS: Final = attrgetter("at_ns")


class _Entry(NamedTuple):
    """A proposal, or the end of a lasting fault."""

    at_ns: int
    mutation: Mutation
    is_proposal: bool


class TimeStepper:
    """Advances one run. `offer_to_rule` gets each proposed fault at its time, and tells whether it was injected.

    A search sets `allowed_ends` and `nemesis` first, and calls `finish` last. In between, rules call the other
    methods in any order. A replay keeps the defaults.
    """

    nemesis: Nemesis | None = None

    def __init__(self, run: Simulation, offer_to_rule: Callable[[Mutation], bool]) -> None:
        self.run = run
        self.offer_to_rule = offer_to_rule
        self.allowed_ends: tuple[str, ...] | None = None
        """The kinds that may end a fault of a built-in rule; None for all. Without `heal`, a partition stays."""
        self.injected_by_steps: list[Mutation] = []
        """The mutations that a user's code has injected, with their ends. A replay of the steps injects them again."""
        self._agenda: list[_Entry] = []
        """Sorted by time."""
        self._accepted: list[Mutation] = []
        """The proposed faults that a rule has injected, and that await their repairs. No other repair is needed."""

    def inject(self, mutation: Mutation, lasts_ms: int = 0, *, by_step: bool) -> None:
        """Add a mutation dated now or later. Unless `lasts_ms` is 0, it ends after that time."""
        self.run.inject(mutation)
        if by_step:
            self.injected_by_steps.append(mutation)
        if lasts_ms:
            insort(self._agenda, _Entry(mutation.at_ns + lasts_ms * NS_PER_MS, mutation, is_proposal=False), key=_AT_NS)

    def propose(self, mutation: Mutation) -> None:
        """Take a proposal, dated now or later."""
        insort(self._agenda, _Entry(mutation.at_ns, mutation, is_proposal=True), key=_AT_NS)
        self._take_due_entries()

    @property
    def is_after_step(self) -> bool:
        """Whether a user's code has injected a mutation at this instant."""
        return bool(self.injected_by_steps) and self.injected_by_steps[-1].at_ns == self.run.now_ns

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, if that is later than now."""
        run = self.run
        while run.now_ns < to_ns:
            limit_ns = min([to_ns, *map(_AT_NS, self._agenda[:1])])
            if self.nemesis is None:
                run.advance(limit_ns)
            else:
                self.nemesis.advance_once(limit_ns)
            self._take_due_entries()

    def _take_due_entries(self) -> None:
        run = self.run
        if self._is_entry_due:  # only once, because a fault can have several repairs at one instant
            self._accepted = list(filter(self._is_in_force, self._accepted))
        while self._is_entry_due:
            at_ns, mutation, is_proposal = self._agenda.pop(0)
            if not is_proposal:
                self._end_fault(mutation, at_ns)
            elif mutation.is_end(run.base):
                if any(ends(mutation, fault, run.base) for fault in self._accepted):
                    run.inject(mutation)
            elif self.offer_to_rule(mutation):
                self._accepted.append(mutation)

    @property
    def _is_entry_due(self) -> bool:
        return bool(self._agenda) and self._agenda[0].at_ns <= self.run.now_ns

    def _is_in_force(self, fault: Mutation) -> bool:
        """Whether no rule has ended this very fault. An equal one may belong to another rule."""
        return any(fault is other for other in self.run.fault_state.in_force)

    def _end_fault(self, fault: Mutation, at_ns: int) -> None:
        if not self._is_in_force(fault):
            return
        by_step = fault in self.injected_by_steps
        for repair in fault.end(at_ns, self.run.base):
            if by_step or self.allowed_ends is None or kind_of(repair) in self.allowed_ends:
                self.inject(repair, by_step=by_step)

    def wait(self, command: int, timeout_ms: int) -> Answer:
        """Advance until a command is answered. On a timeout, the answer's outcome is `unknown`."""
        run = self.run
        deadline_ns = run.now_ns + timeout_ms * NS_PER_MS
        while command not in run.answers and run.now_ns < deadline_ns:
            next_ns = min([run.next_ns, *map(_AT_NS, self._agenda[:1])])
            # Whole milliseconds read better in a scenario file.
            next_whole_ms_ns = (next_ns // NS_PER_MS + 1) * NS_PER_MS
            self.advance(min(deadline_ns, next_whole_ms_ns))
        return run.answers.get(command, Answer(command, outcome="unknown"))

    def finish(self, quiet_ms: int) -> None:
        """Advance past the last proposal and the scenario's last fault, then run `quiet_ms` with all faults healed."""
        self.nemesis = None  # else it would propose further faults meanwhile
        self.advance(max([self.run.script_end_ns, *[entry.at_ns for entry in self._agenda if entry.is_proposal]]))
        if quiet_ms:
            self._agenda.clear()
            self.run.heal_all(quiet_ms * NS_PER_MS)
