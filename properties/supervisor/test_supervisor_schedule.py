"""The job supervisor keeps its invariants under any schedule that a Hypothesis state machine builds.

A *schedule* lists the steps of a simulated world: which process runs, which fault strikes, and how
much time passes. Each rule appends entries and plays them immediately. The rules need no
assertions, because the world raises `Violation` as soon as an invariant breaks.

Examples are only a few dozen rules long, which gives fast feedback and readable counterexamples.
Seed sweeps cover the deeper interleavings.
"""

from typing import Any, Final

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

from simharness.search import session_options
from simharness.support.units import NS_PER_S
from simharness.systems.supervisor.config import NO_BUGS, Bugs
from simharness.systems.supervisor.world import settling_phase
from simharness.systems.supervisor.world.params import SHAPES, WorldProfile, draw, table
from simharness.systems.supervisor.world.processes import NEVER
from simharness.systems.supervisor.world.schedule import DISKS, ENV, OPERATOR_COMMANDS, ScheduleEntry, written
from simharness.systems.supervisor.world.schedule_source import Draws, HypothesisSchedule
from simharness.systems.supervisor.world.world import World

BUDGET = 25
STEPS = 40
SEED: Final = 0
_MAX_SUPERVISORS: Final = 2
_MOVES_S: Final = (1, 5, 16, 21, 36, 60, 180)
_FREEZES_S: Final = (20, 60, 180)
_FAULTS: Final = ("reply_lost", "late", "dropped", "ignored", "refused", "crash", "fails", "reply_late")
_MAX_CALLS: Final = 12
_CALLS_UNTIL_SLEEP: Final = 60
_OBJECTS: Final = 4

_supervisors = st.integers(0, _MAX_SUPERVISORS - 1)
_calls = st.integers(1, _MAX_CALLS)


class ScheduleMachine(RuleBasedStateMachine):
    """One world, and the schedule that the rules have played in it so far.

    In a rule, `i` selects a supervisor, a scheduler object or a delayed call. The world skips
    entries that are impossible, such as crashing a supervisor that is already down.
    """

    bugs: Bugs = NO_BUGS

    def __init__(self) -> None:
        super().__init__()
        self.schedule_source = HypothesisSchedule()
        self.world: World | None = None
        self.profile: WorldProfile | None = None

    @initialize(
        shape=st.sampled_from(SHAPES),
        store=st.sampled_from(("memory", "file")),
        supervisors=st.integers(1, _MAX_SUPERVISORS),
        shared=st.booleans(),
        manual=st.booleans(),
        hold=st.booleans(),
        hidden=st.booleans(),
    )
    def begin(self, **drawn: Any) -> None:
        """Build the world."""
        given = {
            "store": drawn["store"],
            "supervisors": drawn["supervisors"],
            "lock": "everyone",
            "class": "plain",
            "kinds": ["find_omits"] if drawn["hidden"] else [],
            "shared": drawn["shared"],
            "abandon": "manual" if drawn["manual"] else "auto",
            "node_loss": "hold" if drawn["hold"] else "resubmit",
            "tamper": "none",
        }
        draws = Draws.of_seed(SEED)
        self.profile = draw(draws, drawn["shape"], given)
        self.world = World(draws, self.profile, schedule=self.schedule_source, bugs=self.bugs)

    @property
    def running_world(self) -> World:
        """The world, once it is built."""
        assert self.world is not None
        return self.world

    def play(self, *entries: ScheduleEntry) -> None:
        """Append entries and play them. An entry takes several steps if a delayed call expires during it."""
        for entry in entries:
            self.schedule_source.choose(entry)
            while not self.schedule_source.over:
                self.running_world.step()

    @rule(i=_supervisors, calls=_calls)
    def run(self, i: int, calls: int) -> None:
        """A supervisor performs some calls without faults, unless it sleeps."""
        self._run_calls(f"sup{i}", calls)

    @rule(i=_supervisors, calls=st.integers(0, _MAX_CALLS), mode=st.sampled_from(_FAULTS))
    def run_fault(self, i: int, calls: int, mode: str) -> None:
        """A supervisor performs some calls, and a fault affects the next one."""
        pid = f"sup{i}"
        self._run_calls(pid, calls)
        if self._is_runnable(pid):
            self.play(ScheduleEntry(0, "run", pid, mode))

    def _run_calls(self, pid: str, calls: int) -> None:
        for _ in range(calls):
            if not self._is_runnable(pid):
                return
            self.play(ScheduleEntry(0, "run", pid, "ok"))

    def _is_runnable(self, pid: str) -> bool:
        return self.running_world.ready.get(pid, NEVER) <= self.running_world.now

    @rule(seconds=st.sampled_from(_MOVES_S))
    def advance(self, seconds: int) -> None:
        """Time passes, and the job's processes (trainers) write any checkpoints that are due."""
        self.play(ScheduleEntry(seconds * NS_PER_S, "idle"))
        for pid in [pid for pid in self.running_world.by_pid if pid.startswith("trainer")]:
            for _ in range(_MAX_CALLS):
                if not self._is_runnable(pid):
                    break
                self.play(ScheduleEntry(0, "run", pid))

    @rule(i=_supervisors, seconds=st.sampled_from(_MOVES_S))
    def work(self, i: int, seconds: int) -> None:
        """Time passes, and a supervisor works until it sleeps. Without this rule, few examples get as far as a running job."""
        self.advance(seconds)
        self._run_calls(f"sup{i}", _CALLS_UNTIL_SLEEP)

    @precondition(lambda self: bool(self.running_world.scheduler.late))
    @rule(i=st.integers(0, 3), fate=st.sampled_from(("land", "lose")))
    def settle_late(self, i: int, fate: str) -> None:
        """A delayed call takes effect (lands) or is lost. Only calls with a time limit can be lost."""
        late = self.running_world.scheduler.late[i % len(self.running_world.scheduler.late)]
        self.play(ScheduleEntry(0, "late", late.late_id, "land" if late.bound_ns is None else fate))

    @rule(i=_supervisors)
    def crash(self, i: int) -> None:
        """A supervisor crashes."""
        self.play(ScheduleEntry(0, "crash", f"sup{i}"))

    @rule(i=_supervisors, seconds=st.sampled_from(_FREEZES_S))
    def freeze(self, i: int, seconds: int) -> None:
        """A supervisor freezes."""
        self.play(ScheduleEntry(0, "freeze", f"sup{i}", str(seconds * NS_PER_S)))

    @rule(i=_supervisors)
    def thaw(self, i: int) -> None:
        """A frozen supervisor continues."""
        self.play(ScheduleEntry(0, "thaw", f"sup{i}"))

    @precondition(lambda self: bool(self.running_world.scheduler.objects()))
    @rule(i=st.integers(0, _OBJECTS - 1), what=st.sampled_from(ENV))
    def env(self, i: int, what: str) -> None:
        """The environment acts on an object."""
        objects = self.running_world.scheduler.objects()
        self.play(ScheduleEntry(0, "env", objects[i % len(objects)].obj, what))

    @precondition(lambda self: bool(self.running_world.scheduler.objects()))
    @rule(i=_supervisors, seconds=st.sampled_from(_MOVES_S), what=st.sampled_from(ENV))
    def react(self, i: int, seconds: int, what: str) -> None:
        """The newest object is placed, the environment acts on it, and a supervisor reacts."""
        newest = len(self.running_world.scheduler.objects()) - 1
        self.env(newest, "place")
        self.env(newest, what)
        self.work(i, seconds)

    @rule(command=st.sampled_from(OPERATOR_COMMANDS))
    def person(self, command: str) -> None:
        """The operator asks for something."""
        self.play(ScheduleEntry(0, "person", command))

    @precondition(lambda self: self._open_question_id() is not None)
    @rule()
    def answer(self) -> None:
        """The operator answers a question."""
        question = self._open_question_id()
        assert question is not None
        self.play(ScheduleEntry(0, "person", "answer", question))

    def _open_question_id(self) -> str | None:
        escalations = self.running_world.ledger.state.escalations.values()
        return next((escalation.id for escalation in escalations if escalation.answered_at is None), None)

    @rule(which=st.sampled_from(DISKS))
    def power_cut(self, which: str) -> None:
        """A disk loses its power."""
        self.play(ScheduleEntry(0, "cut", which))

    def teardown(self) -> None:
        """Stop all faults, and check that the job then finishes."""
        if self.world is None or self.world.checker.violated is not None:
            return
        self.schedule_source.close()
        settling_phase.begin(self.world)
        while not self.world.done:
            self.world.step()

    def example(self) -> tuple[dict[str, Any], list[str]]:
        """Return the example as a scenario would spell it: profile fields and schedule."""
        assert self.profile is not None
        return table(self.profile), written(self.schedule_source.entries)


def test_schedules_keep_the_invariants() -> None:
    """No rule sequence breaks an invariant or the liveness of the quiet phase."""
    profile_options = session_options.current().options.profile.options(BUDGET)
    run_state_machine_as_test(ScheduleMachine, settings=settings(**profile_options, stateful_step_count=STEPS))
