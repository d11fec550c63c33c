"""Run one simulated supervisor world in a plain loop, without the simulation engine.

Sweeps, properties and the minimiser use this driver. `host.py` runs the same world inside the
engine and produces the same trace. A run consists of a main phase with faults, followed by a *quiet
phase* without faults in which the job must finish.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from simharness.systems.supervisor.config import NO_BUGS, Bugs
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.invariants import Batch, Violation
from simharness.systems.supervisor.world.params import Shape, WorldProfile, draw
from simharness.systems.supervisor.world.schedule import ScheduleEntry
from simharness.systems.supervisor.world.schedule_source import Draws, ReplayedSchedule
from simharness.systems.supervisor.world.trace import RecordingChecker, readable
from simharness.systems.supervisor.world.world import World


class WorldRun(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one run."""

    seed: int
    profile: WorldProfile
    trace_hash: str
    steps: int
    """The total number of steps, including `quiet_steps`."""
    quiet_steps: int
    now_ns: int
    seen: frozenset[str]
    """The coverage counters that the run hit."""
    record: tuple[Batch, ...] = ()
    """The acknowledged batches of the job's record."""
    violated: str | None = None
    """The id of the violated invariant, which `message` explains, or None if the run passed."""
    message: str = ""
    refused: bool = False
    """Whether the record was tampered with. Supervisors must then refuse it instead of finishing the
    job."""
    schedule: tuple[ScheduleEntry, ...] = ()
    """The steps of the main phase. Empty without `keep`."""
    lines: tuple[str, ...] = ()
    """A readable line for each step. Empty without `keep`."""


def run(
    seed: int,
    shape: Shape | None,
    *,
    given: Mapping[str, Any] | None = None,
    is_large: bool = False,
    schedule: Sequence[ScheduleEntry] | None = None,
    bugs: Bugs = NO_BUGS,
    skip: Iterable[str] = (),
    keep: bool = False,
    causes: CauseLog | None = None,
    quiet: bool = True,
) -> WorldRun:
    """Run one seed in one shape to its end or to the first violation.

    Args:
        seed: The scenario seed.
        shape: The batch scheduler to simulate, or None to draw one.
        given: Profile fields, under their scenario names, that are not drawn.
        is_large: Give the world its maximum size; see `params.draw`.
        schedule: Replayed in place of the drawn schedule.
        bugs: The enabled planted bugs.
        skip: The invariants to ignore.
        keep: Keep the schedule and a line for each step.
        causes: Collects a readable log of the run.
        quiet: Whether to run the quiet phase too.

    Raises:
        msgspec.ValidationError: If a given field is not one that a profile can have.
    """
    draws = Draws.of_seed(seed)
    profile = draw(draws, shape, given, is_large=is_large)
    replay = None if schedule is None else ReplayedSchedule(schedule)
    violated = None
    message = ""
    world = World(draws, profile, schedule=replay, bugs=bugs, skip=skip, keep=keep, causes=causes)
    try:
        while not world.done and (quiet or not world.quiet):
            world.step()
    except Violation as violation:
        violated = violation.invariant
        message = violation.message
        if causes is not None and isinstance(world.checker, RecordingChecker):
            # The violation interrupted the last step before the world could log it.
            causes.add(world.steps, world.now, world.last_target, world.checker.take())
            causes.violation(world.steps, world.now, violated, message)
        if world.lines is not None:
            world.lines.append(readable(world.steps, world.now, "VIOLATION", f"invariant {violated}", message))
    return WorldRun(
        seed=seed,
        profile=profile,
        trace_hash=world.trace_hash(),
        steps=world.steps,
        quiet_steps=world.quiet_steps,
        now_ns=world.now,
        seen=frozenset(world.coverage),
        record=tuple(world.checker.acknowledged),
        violated=violated,
        message=message,
        refused=world.ledger.tampered,
        schedule=tuple(world.schedule or ()),
        lines=tuple(world.lines or ()),
    )
