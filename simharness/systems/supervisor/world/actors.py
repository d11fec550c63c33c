"""The background processes of a simulated supervisor run, which `ProcessTable` spawns.

Each is a generator that yields calls and is sent their replies:

- `env` makes the batch scheduler's own decisions, such as starting or preempting the job.
- `chaos` injects process and machine faults.
- `trainer` is the job itself, and writes checkpoints.
- `sweeper` and `pruner` clean up once the job is *settled*, meaning that its record is closed.

Probabilities are in parts per million (ppm). Reordering the draws changes the run of every seed.
"""

from collections.abc import Generator
from typing import Any, Final

from simharness.simulator.rng.streams import Stream
from simharness.support.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.backend import Act, BackendObject
from simharness.systems.supervisor.checkpoint import newest_step, publish
from simharness.systems.supervisor.store.codec import RecordCorrupt
from simharness.systems.supervisor.store.files import prune
from simharness.systems.supervisor.world.fault_modes import CLASSES, PROCESS
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.processes import Body, SimProcess
from simharness.systems.supervisor.world.schedule_source import happens, pick, span_ns, weighted
from simharness.systems.supervisor.world.world_state import WorldState

_REVIVE_PPM: Final = 200_000
_PLACE_PPM: Final = 600_000
# The probability that a running object ends in one round of `env`.
_END_PPM: Final = 120_000
_LONG_JOB_END_PPM: Final = 10_000
_STORM_END_PPM: Final = 150_000
_RACE_END_PPM: Final = 700_000
# The ways in which it can end, with their weights.
_ENDINGS: Final[tuple[tuple[Act, int], ...]] = (("complete", 30), ("fail", 10), ("preempt", 30), ("lose", 30))
_STORM_ENDINGS: Final[tuple[tuple[Act, int], ...]] = (("complete", 15), ("fail", 5), ("preempt", 40), ("lose", 40))


def env(state: WorldState, stream: Stream, *, quiet: bool) -> Generator[effects.SeamCall, None, None]:
    """Every few seconds, possibly revive an ended object, start a pending one, or end a running one.

    In the `quiet` phase there are no faults, so objects are only started and completed.
    """
    storm = state.profile.seed_class == "requeue_storm"
    slurm = state.profile.shape == "slurm"  # Kubeflow never revives an object.
    while True:
        # Act more often while a requeue is in flight, so that the job's end races with it.
        racing = storm and not quiet and state.requeue_open()
        max_wait_s = 2 if racing else 8
        yield effects.Sleep(until_ns=state.now + span_ns(stream, NS_PER_S, max_wait_s * NS_PER_S))
        objects = state.scheduler.objects()
        if not objects:
            continue
        if slurm and not quiet and _maybe_revive(state, stream, objects):
            continue
        placeable = [
            job_object
            for job_object in objects
            if job_object.state == "pending" and state.scheduler.env.possible(job_object, "place")
        ]
        if placeable and happens(stream, _PLACE_PPM):
            chosen = pick(stream, placeable)
            if state.profile.seed_class == "hold_storm" and not quiet:
                # Leave time for a Hold to arrive. The placement is skipped if one does.
                yield effects.Sleep(until_ns=state.now + span_ns(stream, NS_PER_S, 15 * NS_PER_S))
            _act_on_object(state, chosen.obj, "place")
            continue
        _maybe_end_execution(state, stream, objects, storm=storm, quiet=quiet)


def _act_on_object(state: WorldState, obj: str, act: Act) -> bool:
    state.log_decision("env", obj, act)
    return state.scheduler.act(obj, act)


def _maybe_revive(state: WorldState, stream: Stream, objects: list[BackendObject]) -> bool:
    """Possibly restart an ended object that may still be requeued. Return whether that happened."""
    revivable = [
        job_object for job_object in objects if job_object.bit and state.scheduler.env.possible(job_object, "revive")
    ]
    if not revivable or not happens(stream, _REVIVE_PPM):
        return False
    return _act_on_object(state, pick(stream, revivable).obj, "revive")


def _maybe_end_execution(
    state: WorldState, stream: Stream, objects: list[BackendObject], *, storm: bool, quiet: bool
) -> None:
    running = [job_object for job_object in objects if job_object.state == "running" and not job_object.lost]
    if not running:
        return
    if storm and not quiet:
        ppm = _RACE_END_PPM if state.requeue_open() else _STORM_END_PPM
    elif CLASSES[state.profile.seed_class].lasting and not quiet:
        # The job must run long enough for the lasting fault to be escalated to the operator.
        ppm = _LONG_JOB_END_PPM
    else:
        ppm = _END_PPM
    if happens(stream, ppm):
        ending: Act = "complete"
        if not quiet:
            ending = weighted(stream, _STORM_ENDINGS if storm else _ENDINGS)
        _act_on_object(state, pick(stream, running).obj, ending)


_FREEZE_RANGE_NS: Final = (5 * NS_PER_S, 180 * NS_PER_S)


def chaos(state: WorldState, faults: ProcessFaults, stream: Stream) -> Generator[effects.SeamCall, None, None]:
    """Inject one of the seed's faults of processes and machines every 3 to 40 s."""
    kinds = [kind for kind in PROCESS if kind in state.profile.kinds]
    if state.profile.store == "memory":
        kinds = [kind for kind in kinds if kind != "machine_crash"]
    if not kinds:
        return
    while True:
        yield effects.Sleep(until_ns=state.now + span_ns(stream, 3 * NS_PER_S, 40 * NS_PER_S))
        kind = pick(stream, kinds)
        if kind == "machine_crash":
            faults.cut("record")
        elif kind == "ckpt_power_cut":
            faults.cut("checkpoint")
        else:
            alive = faults.living_supervisors()
            if alive:
                _inject_process_fault(faults, stream, kind, pick(stream, alive))


def _inject_process_fault(faults: ProcessFaults, stream: Stream, kind: str, pid: str) -> None:
    if kind == "sup_crash":
        faults.crash(pid)
    elif kind == "sup_drain":
        faults.drain(pid)
    elif kind == "sup_freeze":
        faults.freeze(pid, span_ns(stream, *_FREEZE_RANGE_NS))
    else:
        faults.revoke(pid)


_PUBLISH_PERIOD_NS: Final = (10 * NS_PER_S, 60 * NS_PER_S)
_STEPS_PER_CHECKPOINT: Final = range(1, 11)


def trainer(state: WorldState, process: SimProcess) -> Body:
    """Resume from the newest checkpoint, and publish a new one every 10 to 60 s.

    A trainer can keep running for a while after the scheduler reports that its execution has ended.
    """
    stream = process.stream
    # The name becomes part of a file name, which cannot contain "/" or ":".
    name = process.pid.replace("trainer:", "").replace("/", "-").replace(":", "-")
    step = yield from newest_step()
    while True:
        yield effects.Sleep(until_ns=state.now + span_ns(stream, *_PUBLISH_PERIOD_NS))
        step += pick(stream, _STEPS_PER_CHECKPOINT)
        durable = yield from publish(step, name)
        if durable and process.pid in state.trainer_exits:
            state.coverage.add("old_trainer_publish")


_SWEEPER_PERIOD_NS: Final = 20 * NS_PER_S


def sweeper(state: WorldState) -> Generator[effects.SeamCall, Any, None]:
    """Every 20 s after the record has settled, stop the objects of the job that are still alive."""
    while True:
        yield effects.Sleep(until_ns=state.now + _SWEEPER_PERIOD_NS)
        if not state.checker.settled:
            continue
        version = state.ledger.state.version
        listing = yield effects.Find(version=version)
        for view in listing.views:
            if view.alive:
                yield effects.Stop(obj=view.obj, version=version)
                state.coverage.add("swept_after_settlement")


_PRUNER_PERIOD_NS: Final = 20 * NS_PER_S


def pruner(state: WorldState) -> Body:
    """Replace the record's files with a tombstone, `prune_after_ns` after the job has settled."""
    after_ns = state.spec.timing.prune_after_ns
    while not state.checker.settled:
        yield effects.Sleep(until_ns=state.now + _PRUNER_PERIOD_NS)
    yield effects.Sleep(until_ns=state.now + after_ns)
    while True:
        try:
            done = yield from prune(state.spec.job, state.bugs)
        except RecordCorrupt:
            return
        if done:
            return
        yield effects.Sleep(until_ns=state.now + NS_PER_S)
