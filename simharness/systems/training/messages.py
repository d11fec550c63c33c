"""The messages between the workers of a training job and their coordinator, the hub.

Every worker sends `Heartbeat`s. In a ring, the hub announces the members with a `View`. In each step
the members exchange `Chunk`s, report `Ready`, and wait for `StepCommit`. With a parameter server, a
step is one `Params` to each member and one `Push` back.

A field called `base` is the digest of the state from which the step starts. A field called `reduction`
is the digest of the step's contributions and summed gradient. `wire` has the binary encoding.
"""

from typing import Final, NamedTuple

import msgspec

from simharness.systems.training.plan import Member

HUB: Final = 0xFFFF
"""The hub's sender index. Workers are numbered from 0, in the order of their ids."""

FRESH: Final = 1
"""A `View` flag: nothing has been committed in this generation yet."""

LEAVING: Final = 1
"""A `Heartbeat` flag: the worker was asked to stop, and waits until the hub no longer needs it."""

LEFT: Final = 2
"""A `Heartbeat` flag: the hub permits the worker to stop, or the worker stops for lack of an answer."""


class Header(NamedTuple):
    """Identifies the sender, and the attempt at a step that a message belongs to.

    Keep the first three fields in this order: `head[:3]` is compared to find the newer attempt.
    """

    generation: int
    """Grows with each rollback."""
    view: int
    """Grows whenever the hub issues a list of members."""
    step: int
    incarnation: int
    """Grows with each restart of the sender."""
    sender: int
    flags: int = 0
    """One of the flags above, the epoch modulo 2**16 in a `Ready`, or `round_flags` in a `Chunk`."""


def round_flags(phase: int, number: int) -> int:
    """Pack a chunk's phase and round number into flags, because a trace records only the header."""
    return phase << 8 | number


class Holding(NamedTuple):
    """Identifies a state that a process holds."""

    generation: int
    step: int
    digest: bytes


class Contribution(NamedTuple):
    """Identifies a worker's gradient in a step. `seq` numbers the gradients of one incarnation."""

    worker: int
    incarnation: int
    seq: int
    samples: int


class Heartbeat(msgspec.Struct, frozen=True, gc=False):
    """Worker to hub, on each tick: the worker's progress, and its states in memory and on disk.

    The hub answers a leaving worker by echoing its heartbeat.
    """

    head: Header
    live: Holding
    disk: Holding
    phase: int
    round: int


class View(msgspec.Struct, frozen=True, gc=False):
    """Hub to ring worker: the members that train from `head.step` on.

    `last_view`, `last_step` and `digest` identify the last committed reduction, for a member that
    missed the commit. With the flag `FRESH` there is none, and `digest` identifies the starting state.
    A member that lacks the current state fetches it from the worker `donor`.
    """

    head: Header
    last_view: int
    last_step: int
    digest: bytes
    donor: int
    members: tuple[Member, ...]


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """Worker to successor: slice number `index` of the gradient sum.

    The contributions travel with the sum, so that the divisor always matches the data. They stay
    encoded (see `wire.contributions_bytes`), because workers along the ring only concatenate them.
    """

    head: Header
    phase: int
    round: int
    index: int
    contributions: bytes
    payload: bytes


class ChunkRequest(msgspec.Struct, frozen=True, gc=False):
    """Worker to predecessor: resend the chunk of this round."""

    head: Header
    phase: int
    round: int


class Ready(msgspec.Struct, frozen=True, gc=False):
    """Worker to hub: the worker has the complete sum, and is prepared to apply it."""

    head: Header
    reduction: bytes
    base: bytes
    contributions: tuple[Contribution, ...]


class StepCommit(msgspec.Struct, frozen=True, gc=False):
    """Hub to member: the step is committed, so apply the prepared update."""

    head: Header
    reduction: bytes


class Suspect(msgspec.Struct, frozen=True, gc=False):
    """Worker to hub: this peer does not answer."""

    head: Header
    peer: int


class StateRequest(msgspec.Struct, frozen=True, gc=False):
    """Worker to donor: send the state of `head.step`."""

    head: Header


class StateTransfer(msgspec.Struct, frozen=True, gc=False):
    """Donor to worker: the whole state of `head.step`."""

    head: Header
    epoch: int
    samples: int
    consumed: int
    weights: bytes
    momentum: bytes


class Params(msgspec.Struct, frozen=True, gc=False):
    """Server to worker: the parameters of the step and the samples to use."""

    head: Header
    epoch: int
    base: bytes
    ids: tuple[int, ...]
    weights: bytes


class Push(msgspec.Struct, frozen=True, gc=False):
    """Worker to server: the gradient sum of these samples at `base`."""

    head: Header
    seq: int
    base: bytes
    count: int
    ids: tuple[int, ...]
    payload: bytes


Message = (
    Heartbeat
    | View
    | Chunk
    | ChunkRequest
    | Ready
    | StepCommit
    | Suspect
    | StateRequest
    | StateTransfer
    | Params
    | Push
)
