"""The cluster's scheduler, as the test function of a `Cluster` plays it. `cluster_protocol.py` has its messages.

A *launch* is one run of `torchrun` on one machine. When a launch fails, the scheduler stops the others,
and then launches all machines again. For an elastic job it launches only the failed machine, if
`torchrun` is meant to take it back.
"""

import time
from collections.abc import Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Final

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


def run_to_end(world: sim.World, machines: Sequence[str], *, is_elastic: bool) -> None:
    """Launch the job until it has finished on all machines."""
    launched: dict[str, str] = {}  # the token of each machine's latest launch
    rounds = 0
    records_at_launch = 0
    while True:
        finished = {event["token"] for event in world.events(protocol.LAUNCHER_FINISHED)}
        latest = {event["peer"]: event["token"] for event in world.events(protocol.LAUNCHER_WAITS)}
        states = {name: _state_of(launched.get(name), latest.get(name), finished) for name in machines}
        seen = set(states.values())
        if seen <= {_State.FINISHING, _State.FINISHED}:
            return
        if _State.FAILED in seen:
            records = len(world.events(protocol.RECORD))
            is_training = records > records_at_launch and seen == {_State.BUSY, _State.FAILED}
            # torchrun does not promise to survive the loss of its rendezvous host, or a loss during a rendezvous.
            can_rejoin = is_elastic and is_training and states[machines[0]] is _State.BUSY
            if can_rejoin or seen <= {_State.FAILED, _State.FINISHED}:
                rounds += 1
                if rounds > _MAX_ROUNDS:
                    raise ClaimFailedError(f"the job does not finish, although it was launched {_MAX_ROUNDS} times")
                records_at_launch = records
                launched |= {name: latest[name] for name, state in states.items() if state is not _State.BUSY}
                _write_orders(launched)
            else:
                _write_orders(dict.fromkeys(machines, _STOP))
        time.sleep(protocol.POLL_SECONDS)


def _state_of(launched: str | None, latest: str | None, finished: set[str]) -> _State:
    """Take the tokens of a machine's latest launch and of its latest launcher, and those of all finished launches."""
    has_new_launcher = latest not in (None, launched, *finished)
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
