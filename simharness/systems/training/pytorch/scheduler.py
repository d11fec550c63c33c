"""The cluster's scheduler, as the test function of a `Cluster` plays it. `cluster_protocol.py` has its messages.

A *launch* is one run of `torchrun` on one machine. When a launch fails, the scheduler stops the others,
and then launches all machines again, as Slurm would.

An elastic job is meant to take a failed machine back, so there the scheduler launches only that machine.
But `torchrun` does not promise this in three cases, and a failure in them would be a false alarm.
The scheduler then launches all machines, as for any job:

1. The machine hosts the rendezvous, whose state is lost with it. That is the first machine.
2. The machine fails during a rendezvous, so the others wait for it in a round that it has left.
3. The other ranks end before the machine is back. Their `torchrun` then closes the rendezvous.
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

_MAX_ROUNDS: Final = 10
_STOP: Final = ""
"""An order that holds no launcher's token, and so stops any."""


class _State(Enum):
    """The state of a machine, as far as the scheduler knows."""

    BUSY = auto()
    """It runs its launch, or is down, or has not reported yet."""
    FAILED = auto()
    """A new launcher waits for an order, and the previous launch, if there was one, has not finished."""
    FINISHING = auto()
    """The launch has finished, but the next launcher has not reported yet."""
    FINISHED = auto()


class _Progress(NamedTuple):
    """How many processes of ranks have started, begun to train, and ended without an error."""

    starts: int
    training: int
    """The probe reports only once the script loads a batch or steps, so a first record shows that the rendezvous is over."""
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
    LAUNCH = auto()
    """Give an order to each machine that is not busy."""
    STOP = auto()
    """Withdraw all orders. The machines then count as failed, and a later poll launches them."""
    DONE = auto()


def run_to_end(world: sim.World, machines: Sequence[str], *, is_elastic: bool) -> None:
    """Launch the job until it has finished on all machines. Call this outside `world.faults`."""
    if not try_to_finish(world, machines, is_elastic=is_elastic):
        raise ClaimFailedError(f"the job does not finish, although it was launched {_MAX_ROUNDS} times without a fault")


def try_to_finish(world: sim.World, machines: Sequence[str], *, is_elastic: bool) -> bool:
    """Launch the job a limited number of times, and return whether it has finished. If not, no launch is running."""
    launched: dict[str, str] = {}  # the token of each machine's latest launch
    rounds = 0  # launches of all machines; the survivors' `--max-restarts` limits how often one can rejoin
    is_stopping = False  # no machine may rejoin a job that is being stopped
    at_launch = _Progress.of(world)
    while True:
        finished = {event["token"] for event in world.events(protocol.LAUNCHER_FINISHED)}
        latest = {event["peer"]: event["token"] for event in world.events(protocol.LAUNCHER_WAITS)}
        states = {name: _state_of(launched.get(name), latest.get(name), finished) for name in machines}
        now = _Progress.of(world)
        decision = _decide(list(states.values()), now.since(at_launch), may_rejoin=is_elastic and not is_stopping)
        if decision is _Decision.DONE:
            return True
        if decision is _Decision.STOP:
            is_stopping = True
            _write_orders(dict.fromkeys(machines, _STOP))
        elif decision is _Decision.LAUNCH:
            if _State.BUSY not in states.values():
                rounds += 1
            if rounds > _MAX_ROUNDS:
                return False
            is_stopping = False
            at_launch = now
            launched |= {name: latest[name] for name, state in states.items() if state is not _State.BUSY}
            _write_orders(launched)
        time.sleep(protocol.POLL_SECONDS)


def _decide(states: Sequence[_State], since_launch: _Progress, *, may_rejoin: bool) -> _Decision:
    """Take the state of each machine, and the progress since the latest order. The cases are those of the module's docstring."""
    seen = set(states)
    if seen <= {_State.FINISHING, _State.FINISHED}:
        return _Decision.DONE
    if seen <= {_State.FAILED, _State.FINISHED}:  # no launch is running, as at the start
        return _Decision.LAUNCH
    if may_rejoin and seen == {_State.BUSY, _State.FAILED}:
        has_rendezvous = states[0] is _State.BUSY  # case 1
        is_training = since_launch.training > 0 and since_launch.ends == 0  # cases 2 and 3
        if has_rendezvous and is_training:
            return _Decision.LAUNCH
    is_too_late_to_rejoin = since_launch.ends > 0 and since_launch.starts == 0  # case 3, after a launch of one machine
    return _Decision.STOP if _State.FAILED in seen or is_too_late_to_rejoin else _Decision.WAIT


def _state_of(launched: str | None, latest: str | None, finished: set[str]) -> _State:
    """Take the tokens of a machine's latest launch and of its latest launcher, and those of all finished launches."""
    has_new_launcher = latest not in (None, launched) and latest not in finished
    if launched in finished:
        return _State.FINISHED if has_new_launcher else _State.FINISHING
    return _State.FAILED if has_new_launcher else _State.BUSY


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
