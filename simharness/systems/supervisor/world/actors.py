"""The simulated processes around the supervisors, one generator function each. `operator.py` has the operator."""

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
_END_PPM: Final = 120_000
_LONG_JOB_END_PPM: Final = 10_000
_STORM_END_PPM: Final = 150_000
_RACE_END_PPM: Final = 700_000
_ENDINGS: Final[tuple[tuple[Act, int], ...]] = (("complete", 30), ("fail", 10), ("preempt", 30), ("lose", 30))
_STORM_ENDINGS: Final[tuple[tuple[Act, int], ...]] = (("complete", 15), ("fail", 5), ("preempt", 40), ("lose", 40))


def env(state: WorldState, stream: Stream, *, quiet: bool) -> Generator[effects.SeamCall, None, None]:
    """Let the scheduler place, end, lose or revive objects every 1 to 8 s; every 1 to 2 s during a requeue call of a storm."""
    storm = state.profile.seed_class == "requeue_storm"
    slurm = state.profile.shape == "slurm"  # the other shape revives nothing
    while True:
        racing = storm and not quiet and state.requeue_open()
        yield effects.Sleep(until_ns=state.now + span_ns(stream, NS_PER_S, (2 if racing else 8) * NS_PER_S))
        objects = state.scheduler.objects()
        if not objects:
            continue
        if slurm and not quiet and _revive(state, stream, objects):
            continue
        waiting = [
            job_object
            for job_object in objects
            if job_object.state == "pending" and state.scheduler.env.possible(job_object, "place")
        ]
        if waiting and happens(stream, _PLACE_PPM):
            chosen = pick(stream, waiting)
            if (
                state.profile.seed_class == "hold_storm" and not quiet
            ):  # the binding comes later, and is looked at again
                yield effects.Sleep(until_ns=state.now + span_ns(stream, NS_PER_S, 15 * NS_PER_S))
            _act(state, chosen.obj, "place")
            continue
        _end(state, stream, objects, storm=storm, quiet=quiet)


def _act(state: WorldState, obj: str, act: Act) -> bool:
    state.note("env", obj, act)
    return state.scheduler.act(obj, act)


def _revive(state: WorldState, stream: Stream, objects: list[BackendObject]) -> bool:
    revivable = [
        job_object for job_object in objects if job_object.bit and state.scheduler.env.possible(job_object, "revive")
    ]
    return bool(revivable) and happens(stream, _REVIVE_PPM) and _act(state, pick(stream, revivable).obj, "revive")


def _end(state: WorldState, stream: Stream, objects: list[BackendObject], *, storm: bool, quiet: bool) -> None:
    running = [job_object for job_object in objects if job_object.state == "running" and not job_object.lost]
    if not running:
        return
    ppm = _LONG_JOB_END_PPM if CLASSES[state.profile.seed_class].lasting and not quiet else _END_PPM
    if storm and not quiet:
        ppm = _RACE_END_PPM if state.requeue_open() else _STORM_END_PPM
    if happens(stream, ppm):
        how: Act = "complete"
        if not quiet:
            how = weighted(stream, _STORM_ENDINGS if storm else _ENDINGS)
        _act(state, pick(stream, running).obj, how)


_FREEZE: Final = (5 * NS_PER_S, 180 * NS_PER_S)


def chaos(state: WorldState, faults: ProcessFaults, stream: Stream) -> Generator[effects.SeamCall, None, None]:
    """Inject one of the seed's faults of processes and machines every 3 to 40 s."""
    kinds = [kind for kind in PROCESS if kind in state.profile.kinds]
    if state.profile.store == "memory":
        kinds = [kind for kind in kinds if kind != "machine_crash"]
    while kinds:
        yield effects.Sleep(until_ns=state.now + span_ns(stream, 3 * NS_PER_S, 40 * NS_PER_S))
        kind = pick(stream, kinds)
        if kind == "machine_crash":
            faults.cut("record")
        elif kind == "ckpt_power_cut":
            faults.cut("checkpoint")
        else:
            alive = faults.living_supervisors()
            if alive:
                _strike(faults, stream, kind, pick(stream, alive))


def _strike(faults: ProcessFaults, stream: Stream, kind: str, pid: str) -> None:
    if kind == "sup_crash":
        faults.crash(pid)
    elif kind == "sup_drain":
        faults.drain(pid)
    elif kind == "sup_freeze":
        faults.freeze(pid, span_ns(stream, *_FREEZE))
    else:
        faults.revoke(pid)


_PUBLISH_PERIOD_NS: Final = (10 * NS_PER_S, 60 * NS_PER_S)
_STEPS: Final = range(1, 11)


def trainer(state: WorldState, process: SimProcess) -> Body:
    """Publish a checkpoint every 10 to 60 s, from the newest one on. A trainer may outlive its execution."""
    stream = process.stream
    name = process.pid.replace("trainer:", "").replace("/", "-").replace(":", "-")
    step = yield from newest_step()
    while True:
        yield effects.Sleep(until_ns=state.now + span_ns(stream, *_PUBLISH_PERIOD_NS))
        step += pick(stream, _STEPS)
        durable = yield from publish(step, name)
        if durable and process.pid in state.exits:
            state.seen.add("old_trainer_publish")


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
                state.seen.add("swept_after_settlement")


_PRUNER_PERIOD_NS: Final = 20 * NS_PER_S


def pruner(state: WorldState) -> Body:
    """Replace the record by a tombstone once PRUNE_AFTER has passed since the settlement (file store)."""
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
