"""`TimeStepper`: how virtual time passes in the run of a machine, and what its rules have injected."""

from operator import itemgetter

from simharness.search.example.fault_injector import FaultInjector, ScriptedInjector
from simharness.search.example.simulation import Simulation
from simharness.simulator.hosts.host import Answer
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.support.units import NS_PER_MS


class TimeStepper:
    """Advances a run through its fault injector, and ends each lasting fault when its time is over."""

    def __init__(self, run: Simulation) -> None:
        self.run = run
        self.injector: FaultInjector = ScriptedInjector(run)
        self.allowed_ends: tuple[str, ...] | None = None
        """The kinds that may end a fault of a built-in rule; None for all. Without `heal`, a partition stays."""
        self.of_steps: list[Mutation] = []
        """The mutations that a user's code has injected, with their ends. A replay of the steps injects them again."""
        self._ends: list[tuple[int, Mutation]] = []
        """The lasting faults with the times of their ends, the next one first."""

    def inject(self, mutation: Mutation, lasts_ms: int = 0, *, by_step: bool) -> None:
        """Add a mutation dated now or later. Unless `lasts_ms` is 0, it ends after that time."""
        self.run.inject(mutation)
        if by_step:
            self.of_steps.append(mutation)
        if lasts_ms:
            self._ends = sorted([*self._ends, (mutation.at_ns + lasts_ms * NS_PER_MS, mutation)], key=itemgetter(0))

    @property
    def is_after_step(self) -> bool:
        """Whether a user's code has injected a mutation at this instant."""
        return bool(self.of_steps) and self.of_steps[-1].at_ns == self.run.now_ns

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, if that is later than now."""
        while self._ends and self._ends[0][0] <= to_ns:
            at_ns, fault = self._ends.pop(0)
            self.injector.advance(at_ns)
            if fault in self.run.fault_state.in_force:  # else another rule has ended it
                by_step = fault in self.of_steps
                for end in fault.end(at_ns, self.run.base):
                    if by_step or self.allowed_ends is None or kind_of(end) in self.allowed_ends:
                        self.inject(end, by_step=by_step)
        self.injector.advance(max(self.run.now_ns, to_ns))

    def wait(self, command: int, timeout_ms: int) -> Answer:
        """Let time pass until a command has its answer, and return that. After the timeout its outcome is `unknown`."""
        run = self.run
        deadline_ns = run.now_ns + timeout_ms * NS_PER_MS
        while command not in run.answers and run.now_ns < deadline_ns:
            next_ns = min([run.next_ns, *[at_ns for at_ns, _ in self._ends]])
            self.advance(min(deadline_ns, (next_ns // NS_PER_MS + 1) * NS_PER_MS))  # round times read better in a file
        return run.answers.get(command, Answer(command, outcome="unknown"))

    def finish(self, quiet_ms: int) -> None:
        """Let the faults begin that are dated later. Then run the quiet phase, unless its length is 0."""
        self.injector = ScriptedInjector(self.run)  # else rounds would add faults while the last ones begin
        self.advance(self.run.script_end_ns)
        if quiet_ms:
            self._ends.clear()
            self.run.heal_all(quiet_ms * NS_PER_MS)
