"""The messages between processes, as values (design, section 6). `wire` encodes them."""

from typing import Final, NamedTuple

import msgspec

from simharness.systems.training.plan import Member

HUB: Final = 0xFFFF
"""The hub's sender index; a worker's is its place among the worker ids in ascending order."""

FRESH: Final = 1
"""Flag of a VIEW: nothing is committed in this generation yet, so `digest` is that of the state itself, and `last_view` is 0."""

LEAVING: Final = 1
"""Flag of a HEARTBEAT: the worker was told to end, and waits until the hub has no use for it."""

LEFT: Final = 2
"""Flag of a HEARTBEAT: the worker ends now. The hub allows it with this flag; a worker that gets no answer decides by itself."""


class Header(NamedTuple):
    """Where the sender stands. In a READY the flags carry the epoch of the step, modulo 2**16, in a CHUNK its phase and round."""

    generation: int
    view: int
    step: int
    incarnation: int
    sender: int
    flags: int = 0


def round_flags(phase: int, number: int) -> int:
    """Return the flags of a CHUNK: what is seen of a delivery is the header alone, and it says how far a reduction has come."""
    return phase << 8 | number


class Holding(NamedTuple):
    """A state by name: generation, step and digest."""

    generation: int
    step: int
    digest: bytes


class Contribution(NamedTuple):
    """A worker's gradient sum in one step: `seq` counts the gradients of its incarnation."""

    worker: int
    incarnation: int
    seq: int
    samples: int


class Heartbeat(msgspec.Struct, frozen=True, gc=False):
    """Worker to hub, each tick: what it holds, live and on disk, and where it is in its step.

    The hub returns those of a worker that leaves.
    """

    head: Header
    live: Holding
    disk: Holding
    phase: int
    round: int


class View(msgspec.Struct, frozen=True, gc=False):
    """Hub to worker: who trains from `head.step` on, what was committed last, and who has the state to give."""

    head: Header
    last_view: int
    last_step: int
    digest: bytes
    donor: int
    members: tuple[Member, ...]


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """Worker to successor: a part of the sum, and the contributions that are in it, so that divisor and data cannot part.

    They are passed on as they travel (`contributions_bytes`): workers on the way do not decode them.
    """

    head: Header
    phase: int
    round: int
    index: int
    contributions: bytes
    payload: bytes


class ChunkRequest(msgspec.Struct, frozen=True, gc=False):
    """Worker to predecessor: the chunk of this round has not come."""

    head: Header
    phase: int
    round: int


class Ready(msgspec.Struct, frozen=True, gc=False):
    """Worker to hub: the reduction of this step is whole here and can be applied to the state `base`."""

    head: Header
    reduction: bytes
    base: bytes
    contributions: tuple[Contribution, ...]


class StepCommit(msgspec.Struct, frozen=True, gc=False):
    """Hub to member: the step is decided."""

    head: Header
    reduction: bytes


class Suspect(msgspec.Struct, frozen=True, gc=False):
    """Worker to hub: this peer does not answer."""

    head: Header
    peer: int


class StateRequest(msgspec.Struct, frozen=True, gc=False):
    """Worker to donor: the state of `head.step` is wanted."""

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
