"""The cluster's scheduler, as the test function of a `Cluster` plays it. `cluster_protocol.py` has its messages.

A *launch* is one run of `torchrun` on one machine. When a launch fails, the scheduler stops the others,
and then launches all machines again. For an elastic job it launches only the failed machine, if
`torchrun` is meant to take it back.
"""

import time
from collections.abc import Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple, Self

import msgspec

import simharness as sim
from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch.records import LoaderPass, Logs, RankLog, Step
from simharness.systems.training.pytorch.verdicts import ClaimFailedError

_MAX_ROUNDS: Final = 10
_STOP: Final = ""
"""An order that holds no launcher's token, and so stops any."""


class _State(Enum):
    """What the scheduler knows of a machine."""

    BUSY = auto()
    """It runs its launch, or is down, or has not reported yet."""
    FAILED = auto()
    """A new launcher waits for an order, and the previous launch, if there was one, has not finished."""
    FINISHING = auto()
    """The launch has finished, but the next launcher has not reported yet."""
    FINISHED = auto()


class _Progress(NamedTuple):
    """How many events of each kind the ranks have recorded."""

    starts: int
    records: int
    ends: int

    @classmethod
    def of(cls, world: sim.World) -> Self:
        return cls(
            *(len(world.events(kind)) for kind in (protocol.RANK_STARTED, protocol.RECORD, protocol.RANK_FINISHED))
        )


def run_to_end(world: sim.World, machines: Sequence[str], *, is_elastic: bool) -> None:
    """Launch the job until it has finished on all machines."""
    launched: dict[str, str] = {}  # the token of each machine's latest launch
    rounds = 0
    at_launch = _Progress.of(world)
    while True:
        finished = {event["token"] for event in world.events(protocol.LAUNCHER_FINISHED)}
        latest = {event["peer"]: event["token"] for event in world.events(protocol.LAUNCHER_WAITS)}
        states = {name: _state_of(launched.get(name), latest.get(name), finished) for name in machines}
        seen = set(states.values())
        if seen <= {_State.FINISHING, _State.FINISHED}:
            return

        # torchrun does not promise to take a machine back if that hosts the rendezvous, or is lost
        # during a rendezvous, or if the ranks of another machine end in the meantime.
        now = _Progress.of(world)
        is_training = now.records > at_launch.records and now.ends == at_launch.ends
        can_rejoin = (
            is_elastic and is_training and seen == {_State.BUSY, _State.FAILED} and states[machines[0]] is _State.BUSY
        )
        is_too_late_to_rejoin = now.ends > at_launch.ends and now.starts == at_launch.starts
        if can_rejoin or seen <= {_State.FAILED, _State.FINISHED}:
            rounds += 1
            if rounds > _MAX_ROUNDS:
                raise ClaimFailedError(f"the job does not finish, although it was launched {_MAX_ROUNDS} times")
            at_launch = now
            launched |= {name: latest[name] for name, state in states.items() if state is not _State.BUSY}
            _write_orders(launched)
        elif _State.FAILED in seen or is_too_late_to_rejoin:
            _write_orders(dict.fromkeys(machines, _STOP))
        time.sleep(protocol.POLL_SECONDS)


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


def attempts_on(world: sim.World, machines: Sequence[str], ranks: int) -> list[Logs]:
    """Return the logs of each attempt that these machines have made.

    The last attempt has started all ranks, but an earlier one may have crashed before that. So we
    group the processes from the end, and begin another attempt when a rank occurs again.
    """
    starts = [event for event in world.events(protocol.RANK_STARTED) if event["peer"] in machines]
    logs = {event["token"]: RankLog() for event in starts}
    for event in world.events(protocol.RECORD):
        if event["peer"] in machines:
            logs[event["token"]].add(msgspec.json.decode(event["record"], type=LoaderPass | Step))
    attempts: list[dict[int, RankLog]] = [{}]
    for event in reversed(starts):
        if event["rank"] in attempts[-1]:
            attempts.append({})
        attempts[-1][event["rank"]] = logs[event["token"]]
    return [[attempt.get(rank, RankLog()) for rank in range(ranks)] for attempt in reversed(attempts)]
