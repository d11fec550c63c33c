"""The catalogue of the supervisor's planted bugs, which `simharness bugs` searches for.

A planted bug disables one protocol rule, to prove that the simulation notices. Each entry names a
member of `config.SupervisorBug`, and lists the invariants that may catch it and the number of seeds
within which one of them must.

The ids refer to `docs/specification/supervisor.md`: protocol rules begin with R, and scheduler
guarantees with B. Invariants are numbered, apart from the extra checks X1 to X3 and "L" for
liveness. A *shape* is a batch scheduler, either Slurm or Kubeflow.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from simharness.simulator.plugins.overrides import Overrides
from simharness.sweep.planted_bugs import PlantedBug
from simharness.systems.supervisor.sweep import Worlds
from simharness.systems.supervisor.world.params import SHAPES, Shape

_BUDGET_FACTOR_WITHOUT_X1: Final = 3
"""The factor by which the seed budget grows when invariant X1 is ignored."""


class PlantedSupervisorBug(PlantedBug, frozen=True, kw_only=True):
    """A planted bug of the supervisor. Its `budget` is the number of seeds per shape."""

    searched_with: str = "supervisor"
    shapes: tuple[Shape, ...] = SHAPES
    skip: tuple[str, ...] = ()
    """The invariants to ignore."""

    def target(self) -> Worlds:
        """Return the sweep target that runs with this bug enabled."""
        worlds = Worlds(self.searched_with, Overrides.parse([self.name]), {"shape": self.shapes})
        worlds.skip = self.skip
        return worlds


def _bug(
    name: str, breaks: str, found_by: str, budget: int, shapes: tuple[Shape, ...] = SHAPES, **extra_fields: Any
) -> Iterator[PlantedSupervisorBug]:
    """Yield the searches for one bug. `found_by` holds invariant ids, separated by spaces.

    X1 (an object recorded as ended stays ended) can catch a bug before it does any damage. Such a
    bug gets a second, longer search without X1, in which another invariant must catch it.
    """
    invariants = tuple(found_by.split())
    bug = PlantedSupervisorBug(
        name=name, breaks=breaks, found_by=invariants, budget=budget, shapes=shapes, **extra_fields
    )
    yield bug
    if "X1" in invariants:
        yield msgspec.structs.replace(
            bug, budget=_BUDGET_FACTOR_WITHOUT_X1 * budget, skip=(*bug.skip, "X1"), variant="without X1"
        )


_SLURM: Final[tuple[Shape, ...]] = ("slurm",)
_KUBEFLOW: Final[tuple[Shape, ...]] = ("kubeflow",)

BUGS: Final = (
    *_bug(
        "STALE_FIND_EVIDENCE",
        "a listing of the scheduler counts as evidence although the record has changed since (R6)",
        "7 11 16 X1",
        1_000,
        skip=("L",),  # it also ends a clean-up early, which would hide the damage to safety
    ),
    *_bug(
        "OPEN_DURING_REQUEUE",
        "an ended object is verified while requeue calls are open (R9, R10)",
        "11 X1 X2",
        2_000,
        _SLURM,
    ),
    *_bug("SETTLE_BEFORE_FENCE", "the clean-up ends while calls are still open (R14)", "7 16 X1", 5_000, _SLURM),
    *_bug("DEADLINE_AFTER_SEND", "a call is sent before it is recorded (R1)", "7 11 15 X1 X2", 7_000, _SLURM),
    *_bug("LATE_CLIENT_DEADLINE", "a call starts after its deadline (R8)", "7 11 15 X1 X2 L", 4_000, _SLURM),
    *_bug("HOLD_DURING_RELEASE", "a hold begins while a release is open (R11)", "15", 5_000, _SLURM),
    *_bug(
        "IGNORE_REQUEUE_BIT",
        "the permission to requeue is neither cleared nor checked (R22)",
        "7 11 X1 X2",
        7_000,
        _SLURM,
    ),
    *_bug("RETIRE_CANONICAL", "of several objects the newest is kept, and the chosen one is retired (R4)", "5 6", 500),
    *_bug("RECHOOSE_CANONICAL", "a newer object replaces the chosen one until it is opened (R4)", "12", 500),
    *_bug("LOCAL_CHOICE", "the other objects are stopped before the choice is recorded (R4)", "5", 13_000),
    *_bug("UNGATED_START", "a job may run as soon as it is created (R3)", "4", 100),
    *_bug("RESEND_START", "a Start without an answer is sent again (R2)", "14", 100),
    *_bug("UNBOUNDED_ATTEMPTS", "attempts have no bound (R15)", "14", 1_500),
    *_bug("OPEN_IGNORES_CANCEL", "an object is opened although the job was cancelled (R12)", "13", 500),
    *_bug("BLIND_APPEND", "a batch is appended whatever the version of the record is (R5)", "2 9 12 14", 100),
    *_bug("ABSENT_MEANS_ENDED", "an object that is not listed counts as ended (R7)", "7 16 X1 L", 2_000),
    *_bug("STOP_BEFORE_FENCE", "an object is stopped before this is recorded (R13)", "5", 200, _KUBEFLOW),
    *_bug(
        "FENCE_WITHOUT_VERIFY",
        "a Stop that was sent to a lost node counts as the end of the object (R13)",
        "11 X1 L",
        200,
        _KUBEFLOW,
    ),
    *_bug("SETTLE_UNRESOLVED", "the clean-up ends although the result of a Start is unknown (R14)", "7", 3_000),
    *_bug("READ_WITHOUT_BARRIER", "a batch is used before it is durable (R16)", "3", 3_000),
    *_bug("COMMIT_WITHOUT_DIR_SYNC", "a batch is acknowledged before its directory is synced (R16)", "3", 300),
    *_bug("SKIP_CHAIN_CHECK", "a batch is accepted without a check of its place in the chain (R17)", "8", 500),
    *_bug("TOMBSTONE_IGNORED", "a writer does not check whether the record was deleted meanwhile (R18)", "3", 3_000),
    *_bug("TRUST_LATEST_POINTER", "the pointer to the latest checkpoint is used without a check (R19)", "10", 3_000),
    *_bug("RESOLVE_WITHOUT_SYNC", "a checkpoint is recorded before it is durable (R19)", "10", 2_000),
    *_bug("CESSATION_BEFORE_FENCE", "the end of any object, in any version, ends a hold (R20)", "X2", 8_000, _SLURM),
    *_bug("SILENT_WAIT", "a wait without an end never asks the operator (R21)", "L", 200),
    *_bug("SILENT_IN_OUTAGE", "nothing is asked while the scheduler does not answer (R21)", "L", 1_000),
    *_bug("WAITS_START_ANEW", "after a restart all waiting times start again (R21)", "L", 500),
    *_bug("ABSENCE_REMEMBERED", "an object that is listed again still counts as absent (R21)", "L", 2_000),
    *_bug("ABSENT_SINCE_ASKED", "an absence counts from the question, however late its answer comes (R21)", "L", 1_000),
    *_bug(
        "STOP_STUCK_AT_ONCE",
        "an object counts as stuck since nobody needs it, not since its first Stop (R21)",
        "L",
        1_000,
    ),
    *_bug("REQUEUE_FORGOTTEN", "a requeue that had no effect is not repeated (R23)", "L", 1_000, _SLURM),
    *_bug("HOLD_ENDS_REQUEUE", "a hold discards a request for a requeue (R23)", "L", 2_000, _SLURM),
    *_bug("SILENT_WITHOUT_LISTING", "Finds fail for ever, and nothing is asked (R23)", "L", 500),
    *_bug("REPEATS_IN_SILENCE", "a call without effect is repeated for ever, and nothing is asked (R23)", "L", 500),
    *_bug("STOP_NEEDS_LISTING", "a cancelled job runs on while Finds fail (R4)", "L", 500),
    *_bug("PROGRESS_IGNORED", "preemptions use up the retries of a job that makes progress (R24)", "L", 500),
    *_bug("UNKNOWN_MEANS_REFUSED", "a call without an answer counts as failed (R8)", "7 11 15 X1", 500),
    *_bug(
        "ABANDONED_IS_CONDEMNED",
        "every object of an abandoned attempt is stopped, even if it was chosen (R4)",
        "5",
        600,
    ),
    *_bug(
        "NAME_WITHOUT_INCARNATION",
        "a restarted supervisor uses the permissions of its earlier incarnation (R2)",
        "14",
        200,
    ),
    *_bug(
        "RESUME_REMEMBERED",
        "the checkpoint of an earlier search is used, whatever was published since (R19)",
        "10",
        500,
    ),
    *_bug("OPEN_WHILE_HELD", "an object is opened while the record says held (R11)", "X3", 100),
    *_bug("SINGLE_CANCEL_SWEEP", "one clean listing ends the clean-up, not two (R14)", "L", 100),
    *_bug(
        "VERIFIED_STOPPED_AS_EVIDENCE",
        "an ended object is not checked again before the next submission (R10, R14)",
        "",
        20_000,
        exempt="an ended object cannot live again without a change of the record (R9, R22). So a second check repeats what the "
        "record says. It only protects against a scheduler that breaks its contract (B3, B6)",
    ),
)
