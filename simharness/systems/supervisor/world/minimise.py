"""Simplifies the run of a failing seed: first its world, then its schedule. The same invariant must still break.

The seed stays, since it only feeds hashes. Replay skips entries that are not possible at their moment, so any part of a schedule
is a schedule.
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
from simharness.systems.supervisor.world.schedule import OWN_FORMS, SUPERVISORS, ScheduleEntry, written
from simharness.systems.supervisor.world.schedule_source import JOB
from simharness.systems.supervisor.world.settling_phase import FILE_BOUND, MEMORY_BOUND

MAX_STEPS: Final = 300_000
"""Steps of all candidates together."""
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
"""The world begins at its first tick, which may be anywhere in the first period: the rest of the run must be long enough."""


class Minimised(msgspec.Struct, frozen=True, kw_only=True):
    """A violation, with the smallest schedule that was found for it."""

    run: WorldRun
    """The run of the minimised schedule."""
    before: int
    """Entries of the drawn schedule."""
    runs: int
    """Candidate runs that it took."""

    @property
    def size(self) -> int:
        """Lines of the schedule that is left."""
        return len(written(self.run.schedule))


class _Search:
    """Simplifies a failing run step by step. A candidate is kept if it breaks the same invariant."""

    def __init__(self, first: WorldRun, bugs: Bugs, skip: tuple[str, ...]) -> None:
        self._bugs = bugs
        self._skip = skip
        self._steps_left = MAX_STEPS
        self._quiet = first.quiet_steps > 0
        self.best = first
        self.entries = list(first.schedule)
        """The schedule of the best run. The run itself has recorded one entry for each step."""
        self.runs = 0

    def simplify_world(self) -> None:
        """Give the parameters their simplest values and remove fault kinds, while the schedule that is drawn then fails."""
        if not self._fails({name: value for simpler in _SIMPLER for name, value in simpler.items()}):
            for simpler in _SIMPLER:
                self._fails(simpler)
        for kind in self.best.profile.kinds:
            self._fails({"kinds": tuple([other for other in self.best.profile.kinds if other != kind])})

    def make_draws_explicit(self) -> None:
        """Make the random choices explicit in the schedule, so that removing a step changes no other.

        These are the faults of calls, and the actions of the scheduler (`env`), operator (`person`) and fault injector (`chaos`).
        """
        if not self._make_explicit((*SUPERVISORS, *OWN_FORMS), {"kinds": ()}):
            for process in OWN_FORMS:
                self._make_explicit((process,), {})

    def _make_explicit(self, processes: Collection[str], fields: dict[str, Any]) -> bool:
        causes = CauseLog()
        self._run({}, self.entries, causes)
        entries: list[ScheduleEntry] = []
        waited_ns = 0
        for step, entry in enumerate(self.best.schedule, 1):
            actions = causes.drawn_by_step.get(step, []) if entry.target in processes else [entry]
            if entry.target in SUPERVISORS and not any(action.verb == "run" for action in actions):
                actions = [entry, *actions]
            waited_ns += entry.dt_ns
            for action in actions:
                entries.append(action._replace(dt_ns=waited_ns))
                waited_ns = 0
        return self._fails(fields, entries)

    def shorten(self) -> None:
        """Remove parts of the schedule until no entry can go."""
        before = None
        while before != len(self.entries):
            before = len(self.entries)
            for start, end in chunks(lambda: len(self.entries)):
                self._without(start, end)

    def merge_into_repeats(self) -> None:
        """Replace a slice of the schedule by repeats of one step, because a file writes repeats as one line.

        The slices overlap, and shrink from the whole schedule down to pairs.
        """
        size = len(self.entries)
        while size > 1:
            start = 0
            while start < len(self.entries) - 1:
                part = self.entries[start : start + size]
                step_ns = -(-sum([entry.dt_ns for entry in part]) // len(part))
                for pid in dict.fromkeys([entry.target for entry in part if entry.verb == "run"]):
                    self._replace(start, [ScheduleEntry(step_ns, "run", pid)] * len(part))
                start += max(1, size // 2)
            size = size * 2 // 3

    def remove_clock_moves(self) -> None:
        """Remove clock moves, or join each with the one before it."""
        for index in range(len(self.entries) - 1, 0, -1):
            if index < len(self.entries) and self.entries[index].dt_ns:
                before, entry = self.entries[index - 1 : index + 1]
                still = entry._replace(dt_ns=0)
                if not self._replace(index, [still]):
                    self._replace(index - 1, [before._replace(dt_ns=before.dt_ns + entry.dt_ns), still])

    def _replace(self, start: int, part: list[ScheduleEntry]) -> bool:
        """Replace entries by as many others if the written schedule becomes shorter."""
        entries = [*self.entries[:start], *part, *self.entries[start + len(part) :]]
        return len(written(entries)) < len(written(self.entries)) and self._fails({}, entries)

    @property
    def _fields(self) -> dict[str, Any]:
        return table(self.best.profile)

    def _without(self, start: int, end: int) -> bool:
        """Remove a part and leave its clock moves to the entry after it, so that everything else keeps its time."""
        rest = self.entries[end:]
        if rest:
            moved_ns = sum([entry.dt_ns for entry in self.entries[start:end]])
            rest[0] = rest[0]._replace(dt_ns=rest[0].dt_ns + moved_ns)
        tamper_step = self.best.profile.tamper_step  # it moves with the entries before it
        earlier = max(0, min(end, len(self.entries), tamper_step - 1) - start)
        return self._fails({"tamper_step": max(1, tamper_step - earlier)}, self.entries[:start] + rest)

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
            quiet=self._quiet,
        )

    def _fails(self, fields: dict[str, Any], entries: list[ScheduleEntry] | None = None) -> bool:
        """Run a candidate, with a drawn schedule if it has no entries; keep it if it breaks the same invariant."""
        if self._steps_left <= 0:
            return False
        again = self._run(fields, entries)
        self._steps_left -= again.steps
        if again.violated != self.best.violated:
            return False
        self.best = again
        self.entries = list(again.schedule) if entries is None else entries[: again.steps]
        return True


def minimise(failure: WorldRun, *, bugs: Bugs = NO_BUGS, skip: tuple[str, ...] = ()) -> Minimised:
    """Simplify a run that broke an invariant and was kept (`keep`), with the same bugs and skipped invariants."""
    assert failure.violated is not None, "there is something to minimise"
    search = _Search(failure, bugs, skip)
    search.simplify_world()
    search.make_draws_explicit()
    search.shorten()
    search.merge_into_repeats()
    search.remove_clock_moves()
    search.shorten()
    small = msgspec.structs.replace(search.best, schedule=tuple(search.entries))
    return Minimised(run=small, before=len(failure.schedule), runs=search.runs)


def engine_document(name: str, failure: WorldRun, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the scenario document in which the engine runs the world of a run, judged by both assertions about it."""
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


def regression(small: Minimised, *, found_with: Iterable[str] = ()) -> tuple[str, str]:
    """Return name and text of the scenario that replays it: every profile field written out, no bug.

    `found_with`: the bugs that were on. The header names them, for they are what the scenario must notice.
    """
    failure = small.run
    name = f"{failure.violated}-{failure.seed}"
    config: dict[str, Any] = {**table(failure.profile), "schedule": written(failure.schedule)}
    document = engine_document(f"supervisor_{name}", failure, config)
    bugs = ", ".join(found_with)
    head = (
        f"# {failure.message}\n#\n# reproduces: invariant {failure.violated} at seed {failure.seed} in the shape"
        f" {failure.profile.shape}{f', found with {bugs}' if bugs else ''}, minimised\n# expected: pass-now\n# extends: none\n\n"
    )
    return f"{name}.toml", head + tomli_w.dumps(document)
