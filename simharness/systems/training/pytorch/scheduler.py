"""The cluster's scheduler, as the test function of a `Cluster` plays it. `cluster_protocol.py` has its messages.

Each machine runs a *launcher*, which waits for an order, runs `torchrun` once, and exits. That run is a *launch*.
The machine then starts a new launcher, as it does after a power cut.

The scheduler begins with a *full launch*, of all machines. When one launch fails, it stops the others,
and then makes another full launch, as Slurm would.

An elastic job is meant to take a failed machine back, so there the scheduler launches only that machine:
it *rejoins*. But `torchrun` promises this only in some states, see `_can_rejoin`. In any other state a
failure to rejoin would be a false alarm, so the scheduler treats the job like any other.
"""

import json
import time
from collections.abc import Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple, Self

import msgspec

import simharness as sim
from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch.model_files import Survey
from simharness.systems.training.pytorch.records import Listing, Logs, Observation, RankLog
from simharness.systems.training.pytorch.verdicts import ClaimFailedError

_MAX_FULL_LAUNCHES: Final = 10
"""Rejoins are not counted. The `--max-restarts` of the surviving machines limits them."""
_STOP: Final = ""
"""An order that holds no launcher's token, and so stops any."""


class _Machine(NamedTuple):
    """The scheduler's view of a machine."""

    name: str
    has_finished: bool
    """Whether its latest launch has succeeded."""
    waiting_launcher: str | None
    """The token of a launcher that waits for an order. None while a launch runs, or the machine is down."""

    @property
    def is_idle(self) -> bool:
        return self.waiting_launcher is not None


class _Progress(NamedTuple):
    """How many processes of ranks have started, begun to train, and ended without an error."""

    starts: int
    training: int
    """A process counts from the probe's first record, which comes when the script loads a batch, saves or steps."""
    ends: int

    @classmethod
    def of(cls, world: sim.World) -> Self:
        training = {event["token"] for event in world.events(protocol.RECORD)}
        return cls(len(world.events(protocol.RANK_STARTED)), len(training), len(world.events(protocol.RANK_FINISHED)))

    def since(self, earlier: "_Progress") -> "_Progress":
        return _Progress(*(now - then for now, then in zip(self, earlier, strict=True)))


class _Decision(Enum):
    """The scheduler's action after a poll."""

    WAIT = auto()
    LAUNCH_ALL = auto()
    REJOIN = auto()
    """Launch the idle machines, while the others keep running."""
    STOP_ALL = auto()
    """Withdraw all orders. Once all machines are idle, a later poll decides on `LAUNCH_ALL`."""
    DONE = auto()


def run_to_end(world: sim.World, machines: Sequence[str], *, is_elastic: bool) -> None:
    """Launch the job until it has finished on all machines. Call this outside `world.faults`."""
    if not try_to_finish(world, machines, is_elastic=is_elastic):
        raise ClaimFailedError(
            f"the job does not finish, although it was launched {_MAX_FULL_LAUNCHES} times without a fault"
        )


def try_to_finish(world: sim.World, machines: Sequence[str], *, is_elastic: bool) -> bool:
    """Launch the job a limited number of times, and return whether it has finished. If not, no launch is running."""
    launched: dict[str, str] = {}  # the token of each machine's latest launch
    full_launches = 0
    is_stopping = False
    at_launch = _Progress.of(world)
    while True:
        polled = _poll(world, machines, launched)
        now = _Progress.of(world)
        decision = _decide(polled, now.since(at_launch), is_rejoin_allowed=is_elastic and not is_stopping)
        if decision is _Decision.DONE:
            return True
        if decision is _Decision.LAUNCH_ALL:
            if full_launches == _MAX_FULL_LAUNCHES:
                return False
            full_launches += 1
            is_stopping = False
        if decision in (_Decision.LAUNCH_ALL, _Decision.REJOIN):
            at_launch = now
            launched |= {machine.name: machine.waiting_launcher for machine in polled if machine.waiting_launcher}
            _write_orders(launched)
        elif decision is _Decision.STOP_ALL:
            is_stopping = True
            _write_orders(dict.fromkeys(machines, _STOP))
        time.sleep(protocol.POLL_SECONDS)


def _poll(world: sim.World, machines: Sequence[str], launched: dict[str, str]) -> list[_Machine]:
    """Read the reports of the launchers, given the token of each machine's latest launch."""
    finished = {event["token"] for event in world.events(protocol.LAUNCHER_FINISHED)}
    newest = {event["peer"]: event["token"] for event in world.events(protocol.LAUNCHER_WAITS)}
    used = {*launched.values(), *finished}  # `finished` also has those of an earlier `try_to_finish`
    waiting = {name: token for name, token in newest.items() if token not in used}
    return [_Machine(name, launched.get(name) in finished, waiting.get(name)) for name in machines]


def _decide(machines: Sequence[_Machine], since_launch: _Progress, *, is_rejoin_allowed: bool) -> _Decision:
    """Choose the next action. `since_launch` is the progress since the latest full launch or rejoin."""
    if all(machine.has_finished for machine in machines):
        return _Decision.DONE
    if all(machine.is_idle for machine in machines):
        return _Decision.LAUNCH_ALL
    has_failed_launch = any(machine.is_idle and not machine.has_finished for machine in machines)
    if has_failed_launch:
        return _Decision.REJOIN if is_rejoin_allowed and _can_rejoin(machines, since_launch) else _Decision.STOP_ALL
    # A successful rejoin restarts all ranks. If the old ones end instead, the machine has come back too late.
    has_missed_rejoin = since_launch.ends > 0 and since_launch.starts == 0
    return _Decision.STOP_ALL if has_missed_rejoin else _Decision.WAIT


def _can_rejoin(machines: Sequence[_Machine], since_launch: _Progress) -> bool:
    """Return whether an elastic `torchrun` promises to take the idle machines back."""
    # The first machine hosts the rendezvous, whose state is lost with its launch.
    is_rendezvous_lost = machines[0].is_idle
    # Until a rank trains, the others may still wait for the failed machine in a rendezvous that it has left.
    is_in_rendezvous = since_launch.training == 0
    # Once its ranks have ended, a `torchrun` closes the rendezvous.
    is_rendezvous_closed = since_launch.ends > 0 or any(machine.has_finished for machine in machines)
    return not (is_rendezvous_lost or is_in_rendezvous or is_rendezvous_closed)


def _write_orders(tokens: dict[str, str]) -> None:
    for machine, token in tokens.items():
        new = Path(protocol.ORDERS, "new")
        new.write_text(token, encoding="ascii")
        new.replace(Path(protocol.ORDERS, machine))


def final_files(world: sim.World) -> Survey:
    """Return what the job that has just finished leaves. The last launcher to finish has seen the files of all ranks."""
    files: Survey = json.loads(world.events(protocol.LAUNCHER_FINISHED)[-1]["files"])
    return files


def attempts_on(world: sim.World, machines: Sequence[str], ranks: int) -> list[Logs]:
    """Return the logs of each attempt that these machines have made.

    The last attempt has started all ranks, but an earlier one may have crashed before that. So we
    group the processes from the end, and begin another attempt when a rank occurs again. A partly started
    attempt may thus get ranks of the one before it. That is harmless, since each rank's steps are placed by their weights.
    """
    starts = [event for event in world.events(protocol.RANK_STARTED) if event["peer"] in machines]
    logs = {event["token"]: RankLog() for event in starts}
    for event in [*world.events(protocol.RECORD), *world.events(protocol.LISTING)]:
        if event["peer"] in machines:
            logs[event["token"]].add(msgspec.json.decode(event["record"], type=Observation | Listing))
    attempts: list[dict[int, RankLog]] = [{}]
    for event in reversed(starts):
        if event["rank"] in attempts[-1]:
            attempts.append({})
        attempts[-1][event["rank"]] = logs[event["token"]]
    return [[attempt.get(rank, RankLog()) for rank in range(ranks)] for attempt in reversed(attempts)]
