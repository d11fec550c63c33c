"""`Cluster`: a job under the real `torchrun` on simulated machines, as the system of a service test.

The system has two services with the same layout. `reference` makes the uninterrupted run once, in the
start that all examples share. `node` then runs the job in each example, under faults. The test function
acts as the scheduler of both (`scheduler.py`).
"""

import shutil
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

import simharness as sim
from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.support.value_types import PositiveInt
from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch import gradients, listings, model_files, samples, scheduler
from simharness.systems.training.pytorch.job import Job, leading_imports, project_of, words_of
from simharness.systems.training.pytorch.records import Logs
from simharness.systems.training.pytorch.references import require_same_run, require_steps
from simharness.systems.training.pytorch.resume import check_resumes, possible_skips
from simharness.systems.training.pytorch.verdicts import (
    ClaimFailedError,
    InconclusiveError,
    NotApplicableError,
    check_without,
    describe_inconclusive,
)

if TYPE_CHECKING:
    from simharness.simulator.scenario.mutations import Mutation

_PROGRAM: Final = ("-m", "simharness.systems.training.pytorch")
"""The launcher and the workers, see `__main__.py`."""
_NODE: Final = "node"
_REFERENCE: Final = "reference"
_EMPTY_DIRECTORY: Final = "/checkpoints"
"""The working directory of a job whose `checkpoints` is `"."`."""
_TIMEOUT_SECONDS: Final = 600
_FAULT_OPTIONS: Final[dict[str, Any]] = {
    "services": _NODE,
    "linger_seconds": 0,  # the job has ended by then
    "outage_seconds": 10,  # gloo polls while it waits, so each virtual second costs CPU time
}
_CLAIMS: Final = {
    "train_replicas_identical": gradients.check_replicas,
    "train_sample_accounting": samples.check_sample_accounting,
    "train_epochs_shuffled": samples.check_epochs_shuffled,
}
"""The claims about the uninterrupted run. With several machines, they also catch a `LOCAL_RANK` that should be `RANK`."""
_KEEPS_CHECKPOINTS: Final = "train_keeps_checkpoints"


class _Reference(NamedTuple):
    """The results of the service `reference`."""

    uninterrupted: Logs
    final_files: model_files.Survey
    checkpoint_kinds: set[str] | None
    """None if the claim that needs them is left out."""


@checked
class Cluster:
    """A job on simulated machines, which can lose power or be partitioned. Each runs `torchrun`.

    One machine keeps the checkpoints on its own disk, where a power cut loses unsynced data. Several
    machines share the checkpoint directory as a volume.

    Args:
        job: The training script. It needs `checkpoints`. If `resume` is a function, it must be a top-level one.
            Its `timeout_seconds` does not apply: an example may take ten virtual minutes.
        machines: The number of machines. It must divide the number of ranks.
        elastic: If False, the scheduler restarts all machines' `torchrun` when one fails. If True, `torchrun` uses
            the c10d rendezvous and must take a restarted machine back by itself, unless that machine hosts the
            rendezvous, or is lost before the job trains.
        without: The names of claims to leave out, such as `"train_sample_accounting"` or `"train_keeps_checkpoints"`.

    Attributes:
        system: The system to pass to `sim.test`.

    Raises:
        InputError: If an argument is wrong, or the script does not exist.

    Example:
        >>> from simharness.systems.training import pytorch
        >>> CLUSTER = pytorch.Cluster(pytorch.Job("-m lab.train", ranks=2, checkpoints="out"), machines=2)
        >>> @sim.test(CLUSTER.system)
        ... def test_the_job_survives_lost_machines(world):
        ...     CLUSTER.check(world)
    """

    def __init__(
        self, job: Job, *, machines: PositiveInt, elastic: bool = False, without: Collection[str] = ()
    ) -> None:
        _check_arguments(job, machines, without)
        if elastic and job.resume:
            rule = "torchrun restarts its workers with the same arguments, so the script must resume without `resume`"
            raise ArgumentError("pytorch.Cluster(elastic)", rule)
        assert job.checkpoints is not None
        self._job = job
        self._machines = machines
        self._is_elastic = elastic
        self._without = without
        self._checkpoints = str(PurePath(job.checkpoints)) if PurePath(job.checkpoints).parts else _EMPTY_DIRECTORY
        self._volumes = [protocol.ORDERS, self._checkpoints] if machines > 1 else [protocol.ORDERS]
        test_file = sys._getframe(2).f_globals.get("__file__", "./module")  # noqa: SLF001  # the caller of `checked`
        project = project_of(job, test_file)
        if self._checkpoints != _EMPTY_DIRECTORY:
            _refuse_writable_checkpoints(job, project / self._checkpoints, (project, Path(test_file).parent, Path()))
        self.system: sim.ServiceSystem = sim.system(
            directory=job.directory,
            prepare=self._prepare,
            timeout_seconds=_TIMEOUT_SECONDS,
            test={"volumes": self._volumes, "faults": False},
            node=self._service(project, faults=True),
            reference=self._service(project, faults=False),
        )

    def _service(self, project: Path, *, faults: bool) -> sim.Service:
        job = self._job
        imports = leading_imports(job.parsed_command(), project)
        own_disk: dict[str, Any] = {}
        if self._machines == 1 and self._checkpoints == _EMPTY_DIRECTORY:
            own_disk["files"] = {_EMPTY_DIRECTORY: ""}
        elif self._machines == 1:  # only the peer's view of the project changes
            own_disk["setup"] = [["rm", "-rf", "--", self._checkpoints], ["mkdir", "-p", "--", self._checkpoints]]
        return sim.service(
            self._launcher_command,
            replicas=self._machines,
            restart="always",
            faults=faults,
            power_loss=True,
            env=job.environment(),
            volumes=self._volumes,
            writable=list(job.writable),
            preload=list(dict.fromkeys(imported.module for imported in imports)),
            # These only say that a worker has ended, or that the scheduler has stopped the launch.
            tolerate=["ChildFailedError", "SignalException", "exit signal 15", "exit signal 9"],
            **own_disk,
        )

    def _launcher_command(self, _peer: str, peers: Sequence[str]) -> list[str]:
        resume = self._job.resume
        launch = protocol.Launch(
            command=self._job.parsed_command(),
            machines=tuple(peers),
            ranks_per_machine=self._job.ranks // self._machines,
            is_elastic=self._is_elastic,
            checkpoints=self._checkpoints,
            working_directory=_EMPTY_DIRECTORY if self._checkpoints == _EMPTY_DIRECTORY else ".",
            resume=() if callable(resume) else words_of(resume, "resume"),
            resume_function=f"{resume.__module__}:{resume.__name__}" if callable(resume) else None,
        )
        return ["python", *_PROGRAM, msgspec.json.encode(launch).decode(), *_PROGRAM]

    def _prepare(self, world: sim.World) -> _Reference:
        """Make and judge the uninterrupted run, and leave an empty checkpoint directory."""
        uninterrupted, *restarts = self._run_on_reference(world)
        final_files = scheduler.final_files(world)
        if restarts:
            raise ClaimFailedError("the job does not finish, even without a fault")
        require_steps(uninterrupted)
        for name, check in _CLAIMS.items():
            if name not in self._without:
                with _judging(name):
                    check(uninterrupted)

        # A job that always starts again from the beginning would equal the uninterrupted run too.
        attempts = self._run_on_reference(world)
        try:
            check_resumes(attempts, uninterrupted)
        except ClaimFailedError as difference:
            raise ClaimFailedError(
                f"the finished job was launched again, as after a crash just before its exit. Then {difference}"
            ) from None
        if 0 in possible_skips(attempts, uninterrupted)[-1]:
            raise ClaimFailedError(
                "the finished job starts again at step 1, so it does not resume from its checkpoint directory. "
                "If it needs arguments to resume, give them as `resume`"
            )
        kinds = None
        if _KEEPS_CHECKPOINTS not in self._without:
            with _judging(_KEEPS_CHECKPOINTS):
                kinds = listings.learn_kinds(uninterrupted, restarted=attempts[-1])
        if self._machines > 1:
            for entry in sorted(Path(self._checkpoints).iterdir()):
                if entry.is_dir() and not entry.is_symlink():
                    shutil.rmtree(entry)
                else:
                    entry.unlink()
        return _Reference(uninterrupted, final_files, kinds)

    def _run_on_reference(self, world: sim.World) -> list[Logs]:
        """Run the job to its end on the service `reference`, and return all attempts that it has made there so far."""
        machines = self.system.peers(_REFERENCE)
        scheduler.run_to_end(world, machines, is_elastic=self._is_elastic)
        return scheduler.attempts_on(world, machines, self._job.ranks)

    def check(self, world: sim.World, *kinds: "type[Mutation]", **options: Any) -> None:
        """Run the job under faults, and assert that it finishes, equals the uninterrupted run, and loses no checkpoint.

        After ten failed launches the faults end, and the job gets ten more.

        Args:
            world: The argument of the test function.
            kinds: The fault kinds. By default `sim.fault.Restart`, and with several machines `sim.fault.Partition`.
            options: Further arguments of `World.faults`, such as `outage_seconds`, which is 10 by default.
        """
        default_kinds = (sim.fault.Restart, sim.fault.Partition) if self._machines > 1 else (sim.fault.Restart,)
        machines = self.system.peers(_NODE)
        with world.faults(*(kinds or default_kinds), **{**_FAULT_OPTIONS, **options}):
            has_finished = scheduler.try_to_finish(world, machines, is_elastic=self._is_elastic)
        if not has_finished:  # even a correct job makes no progress if faults strike more often than it saves
            scheduler.run_to_end(world, machines, is_elastic=self._is_elastic)

        attempts = scheduler.attempts_on(world, machines, self._job.ranks)
        uninterrupted, expected_files, checkpoint_kinds = world.prepared
        if len(attempts) == 1:
            require_same_run(attempts[0], uninterrupted)
            return
        check_resumes(attempts, uninterrupted)
        if checkpoint_kinds is not None:
            listings.check_keeps_checkpoints(attempts, uninterrupted, checkpoint_kinds, is_local=self._machines == 1)
            found_files = scheduler.final_files(world)
            model_files.check_complete(found_files, expected_files)
            with _judging(_KEEPS_CHECKPOINTS):
                model_files.check_present(
                    listings.final_model_files(attempts, found_files, uninterrupted),
                    listings.final_model_files([uninterrupted], expected_files, uninterrupted),
                )


@contextmanager
def _judging(claim: str) -> Iterator[None]:
    """Accept a claim that does not apply, and add the remedy to one that is Inconclusive."""
    try:
        yield
    except NotApplicableError:
        pass
    except InconclusiveError as reason:
        raise InconclusiveError(describe_inconclusive(reason, claim)) from None


def _refuse_writable_checkpoints(job: Job, checkpoints: Path, bases: Sequence[Path]) -> None:
    """A `writable` path stays real, so emptying the checkpoint directory would delete the user's own checkpoints."""
    own = checkpoints.resolve()
    for entry in job.writable:
        for base in bases:
            real = base.joinpath(Path(entry).expanduser()).resolve()
            if own.is_relative_to(real) or real.is_relative_to(own):
                raise ArgumentError("Job.writable", f"{entry!r} overlaps the checkpoint directory {own}. Remove it")


def _check_arguments(job: Job, machines: int, without: Collection[str]) -> None:
    if job.checkpoints is None:
        raise ArgumentError("pytorch.Cluster(job)", f"must be a `pytorch.Job` with `checkpoints`, not {shown(job)}")
    if job.ranks % machines:
        raise ArgumentError("pytorch.Cluster(machines)", f"must divide the {job.ranks} ranks; it is {shown(machines)}")
    check_without(without, [*_CLAIMS, _KEEPS_CHECKPOINTS], "pytorch.Cluster(without)")
    if callable(job.resume) and not getattr(job.resume, "__qualname__", "").isidentifier():
        raise ArgumentError(
            "Job.resume", "must be a function at the top level of a module, so that a simulated machine can import it"
        )
