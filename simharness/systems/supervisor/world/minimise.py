"""Shrink a failing supervisor run, and write it as a regression scenario.

`simharness sweep supervisor --shrink` and the seed property call `minimise`. It first simplifies
the run's *profile* (its configuration and fault kinds), then its *schedule* (the list of steps). A
candidate is accepted only if it violates the same invariant.

The seed is never shrunk, since it is only hashed. A replay skips entries that are impossible when
their turn comes, so any subsequence of a schedule is a valid candidate.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

import msgspec
import tomli_w

from simharness.search.shrink.passes import chunks
from simharness.support.units import NS_PER_S
from simharness.systems.supervisor.config import NO_BUGS, Bugs
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.params import table
from simharness.systems.supervisor.world.runner import WorldRun, run
from simharness.systems.supervisor.world.schedule import REPLACING_VERBS, SUPERVISORS, ScheduleEntry, written
from simharness.systems.supervisor.world.schedule_source import JOB
from simharness.systems.supervisor.world.settling_phase import FILE_BOUND, MEMORY_BOUND

MAX_STEPS: Final = 300_000
"""The budget of simulation steps for all candidates together."""
_SIMPLER: Final[tuple[dict[str, Any], ...]] = (
    {"store": "memory", "tamper": "none"},
    {"tamper": "none"},
    {"supervisors": 1},
    {"lock": "exclusive"},
    {"class": "plain"},
    {"kinds": ()},
    {"shared": False},
    {"abandon": "auto"},
    {"node_loss": "resubmit"},
    {"linger_ns": 0},
    {"start_wait_ns": 45 * NS_PER_S},
)
"""Simpler values of the fields of a profile."""
_DURATION_NS: Final = 100_000_000_000_000
_TICK_NS: Final = 100_000_000_000
"""The world starts at a random point in the first tick period, so this must be short compared with the
duration."""


class Minimised(msgspec.Struct, frozen=True, kw_only=True):
    """A violation, with the smallest schedule that was found for it."""

    run: WorldRun
    """The run of the minimised schedule."""
    before: int
    """The number of entries in the original schedule."""
    runs: int
    """The number of runs that shrinking took."""

    @property
    def size(self) -> int:
        """The number of lines in the written schedule."""
        return len(written(self.run.schedule))


class _Shrinker:
    """The shrink passes, and the best failing run so far.

    Replaying `entries` with the profile of `best` always violates the original invariant. Only
    `_try_candidate` updates the two. Call `simplify_world` first, because it draws new schedules and would
    discard the work of the other passes.
    """

    def __init__(self, first: WorldRun, bugs: Bugs, skip: tuple[str, ...]) -> None:
        self._bugs = bugs
        self._skip = skip
        self._steps_left = MAX_STEPS
        self._needs_quiet_phase = first.quiet_steps > 0
        """Whether the failure came in the final, fault-free phase. If not, candidates skip that phase."""
        self.best = first
        self.entries = list(first.schedule)
        """The input of the best run. `best.schedule` can be longer, since an entry may take several
        steps."""
        self.runs = 0

    def simplify_world(self) -> None:
        """Try simpler profiles and fewer fault kinds, drawing a new schedule for each candidate."""
        simplest = {name: value for simpler in _SIMPLER for name, value in simpler.items()}
        if not self._try_candidate(simplest):
            for simpler in _SIMPLER:
                self._try_candidate(simpler)
        for kind in self.best.profile.kinds:
            self._try_candidate({"kinds": tuple([other for other in self.best.profile.kinds if other != kind])})

    def make_draws_explicit(self) -> None:
        """Make the random choices explicit in the schedule, so that removing a step changes no other.

        These are the faults of calls, and the actions of the scheduler (`env`), operator (`person`) and fault injector (`chaos`).
        """
        if not self._make_explicit((*SUPERVISORS, *REPLACING_VERBS), {"kinds": ()}):
            for process in REPLACING_VERBS:
                self._make_explicit((process,), {})

    def _make_explicit(self, processes: Collection[str], fields: dict[str, Any]) -> bool:
        """Try replacing the steps of `processes` with entries for the decisions that they drew."""
        causes = CauseLog()
        self._run({}, self.entries, causes)
        entries: list[ScheduleEntry] = []
        waited_ns = 0
        for step, entry in enumerate(self.best.schedule, 1):
            actions = causes.drawn_by_step.get(step, []) if entry.target in processes else [entry]
            if entry.target in SUPERVISORS and not any(action.verb == "run" for action in actions):
                # Unlike the other processes, a supervisor must still take its step.
                actions = [entry, *actions]
            # A step without actions disappears, and the next entry inherits its clock move.
            waited_ns += entry.dt_ns
            for action in actions:
                entries.append(action._replace(dt_ns=waited_ns))
                waited_ns = 0
        return self._try_candidate(fields, entries)

    def shorten(self) -> None:
        """Remove parts of the schedule until no entry can go."""
        previous_length = None
        while previous_length != len(self.entries):
            previous_length = len(self.entries)
            for start, end in chunks(lambda: len(self.entries)):
                self._try_removing(start, end)

    def merge_into_repeats(self) -> None:
        """Replace a slice of the schedule by repeats of one step, because a file writes repeats as one line.

        The slices overlap, and shrink from the whole schedule down to pairs.
        """
        size = len(self.entries)
        while size > 1:
            start = 0
            while start < len(self.entries) - 1:
                part = self.entries[start : start + size]
                total_ns = sum([entry.dt_ns for entry in part])
                step_ns = (total_ns + len(part) - 1) // len(part)  # The mean, rounded up.
                for pid in dict.fromkeys([entry.target for entry in part if entry.verb == "run"]):
                    self._try_replacing(start, [ScheduleEntry(step_ns, "run", pid)] * len(part))
                start += max(1, size // 2)
            size = size * 2 // 3

    def remove_clock_moves(self) -> None:
        """Remove clock moves, or join each with the one before it."""
        for index in range(len(self.entries) - 1, 0, -1):
            if index < len(self.entries) and self.entries[index].dt_ns:
                previous, entry = self.entries[index - 1 : index + 1]
                without_move = entry._replace(dt_ns=0)
                if not self._try_replacing(index, [without_move]):
                    self._try_replacing(
                        index - 1, [previous._replace(dt_ns=previous.dt_ns + entry.dt_ns), without_move]
                    )

    def _try_replacing(self, start: int, part: list[ScheduleEntry]) -> bool:
        """Try overwriting the entries from `start` with `part`, if that shortens the written schedule."""
        entries = [*self.entries[:start], *part, *self.entries[start + len(part) :]]
        return len(written(entries)) < len(written(self.entries)) and self._try_candidate({}, entries)

    @property
    def _fields(self) -> dict[str, Any]:
        return table(self.best.profile)

    def _try_removing(self, start: int, end: int) -> bool:
        """Try removing `entries[start:end]`, while keeping the later entries at their original times."""
        rest = self.entries[end:]
        if rest:
            moved_ns = sum([entry.dt_ns for entry in self.entries[start:end]])
            rest[0] = rest[0]._replace(dt_ns=rest[0].dt_ns + moved_ns)
        # Tampering is triggered by step number, so it must move up along with the entries.
        tamper_step = self.best.profile.tamper_step
        removed_before_tamper = max(0, min(end, len(self.entries), tamper_step - 1) - start)
        return self._try_candidate(
            {"tamper_step": max(1, tamper_step - removed_before_tamper)}, self.entries[:start] + rest
        )

    def _run(
        self, fields: dict[str, Any], entries: list[ScheduleEntry] | None, causes: CauseLog | None = None
    ) -> WorldRun:
        self.runs += 1
        return run(
            self.best.seed,
            self.best.profile.shape,
            given=self._fields | fields,
            schedule=entries,
            bugs=self._bugs,
            skip=self._skip,
            keep=True,
            causes=causes,
            quiet=self._needs_quiet_phase,
        )

    def _try_candidate(self, fields: dict[str, Any], entries: list[ScheduleEntry] | None = None) -> bool:
        """Run a candidate, and adopt it if it violates the same invariant. Return whether it did.

        `fields` overrides parts of the best profile. If `entries` is None, the schedule is drawn.
        """
        if self._steps_left <= 0:
            return False
        candidate = self._run(fields, entries)
        self._steps_left -= candidate.steps
        if candidate.violated != self.best.violated:
            return False
        self.best = candidate
        self.entries = list(candidate.schedule) if entries is None else entries[: candidate.steps]
        return True


def minimise(failure: WorldRun, *, bugs: Bugs = NO_BUGS, skip: tuple[str, ...] = ()) -> Minimised:
    """Shrink a failing run. It must have been made with `keep=True` and the same `bugs` and `skip`."""
    assert failure.violated is not None, "there is something to minimise"
    shrinker = _Shrinker(failure, bugs, skip)
    shrinker.simplify_world()
    shrinker.make_draws_explicit()
    shrinker.shorten()
    shrinker.merge_into_repeats()
    shrinker.remove_clock_moves()
    shrinker.shorten()
    minimised = msgspec.structs.replace(shrinker.best, schedule=tuple(shrinker.entries))
    return Minimised(run=minimised, before=len(failure.schedule), runs=shrinker.runs)


def engine_document(name: str, failure: WorldRun, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a scenario that runs this world in the simulation engine, with both of its assertions."""
    return {
        "name": name,
        "seed": failure.seed,
        "duration_ns": _DURATION_NS,
        "default_tick": {"period_ns": _TICK_NS},
        "default_link": {
            "latency_ns": 0,
            "jitter_stddev_ns": 0,
            "loss_prob_ppm": 0,
            "reorder_prob_ppm": 0,
            "bandwidth_bps": 1,
            "cold_dial_penalty_ns": 0,
            "cache_warm_after_ns": 0,
            "cache_invalidate_after_idle_ns": 0,
        },
        "peers": [{"id": JOB, "kind": "supervisor", "initial_state": "fresh", "kind_config": dict(config)}],
        "assertions": [
            {"kind": "supervisor_invariants_hold"},
            {
                "kind": "supervisor_settles_within",
                "steps": FILE_BOUND if failure.profile.store == "file" else MEMORY_BOUND,
            },
        ],
    }


def regression(minimised: Minimised, *, found_with: Iterable[str] = ()) -> tuple[str, str]:
    """Return the file name and TOML text of a scenario that replays a minimised run.

    The scenario enables no planted bugs. Its header lists `found_with`, the bugs with which it must
    fail.
    """
    failure = minimised.run
    name = f"{failure.violated}-{failure.seed}"
    config: dict[str, Any] = {**table(failure.profile), "schedule": written(failure.schedule)}
    document = engine_document(f"supervisor_{name}", failure, config)
    bugs = ", ".join(found_with)
    bug_note = f", found with {bugs}" if bugs else ""
    origin = f"invariant {failure.violated} at seed {failure.seed} in the shape {failure.profile.shape}"
    header = (
        f"# {failure.message}\n#\n"
        f"# reproduces: {origin}{bug_note}, minimised\n"
        "# expected: pass-now\n"
        "# extends: none\n\n"
    )
    return f"{name}.toml", header + tomli_w.dumps(document)
