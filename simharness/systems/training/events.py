"""The effects that a worker or hub returns to its host: messages, timers and trace records.

The records (`Train...`) are what the checkers and reports know about a job, so their field names
are a saved format. The package docstring defines view, generation, incarnation and base.

Records contain no floats. Their fields are encoded as follows:

- A member is `[peer id, incarnation]`.
- A contribution is `[peer id, incarnation, gradient number, sample count]`.
- Digests, vectors (little-endian float64) and the bitmap `consumed` are hex strings.
- With `record_state = "none"`, the vectors and `consumed` are None.
"""

from typing import Any

import msgspec

from simharness.systems.training.messages import Message


class TrainingAbort(Exception):  # noqa: N818  # it ends a process, like an abort
    """An internal consistency check (a guard) failed. The process stops rather than train on bad data."""

    def __init__(self, guard: str, detail: str) -> None:
        super().__init__(f"{guard}: {detail}")
        self.guard = guard
        self.detail = detail


class SendMessage(msgspec.Struct, frozen=True, gc=False):
    """Send `message` to the process `to`."""

    to: str
    message: Message


class Timer(msgspec.Struct, frozen=True, gc=False):
    """Call `timer(token)` at `at_ns` of the process's own clock."""

    at_ns: int
    token: int


class _Event(msgspec.Struct, frozen=True, gc=False, tag_field="kind", tag=str):
    """The base class of trace records. The class name becomes the record's `kind`."""

    def record(self) -> dict[str, Any]:
        """Return the record as a JSON-compatible dictionary."""
        fields: dict[str, Any] = msgspec.to_builtins(self)
        return fields


class TrainView(_Event, frozen=True, gc=False):
    """The hub issued a view, whose members continue at `step`."""

    generation: int
    view: int
    step: int
    members: list[list[str | int]]
    reason: str


class TrainGradient(_Event, frozen=True, gc=False):
    """A worker computed its gradient number `seq`, over the samples `ids` at the state `base`."""

    incarnation: int
    seq: int
    generation: int
    view: int
    step: int
    base: str
    ids: list[int]
    count: int


class TrainCommit(_Event, frozen=True, gc=False):
    """The hub committed `step`, which starts from `base` and uses `count` samples of `epoch`."""

    generation: int
    view: int
    step: int
    epoch: int
    base: str
    contributions: list[list[str | int]]
    count: int


class TrainApply(_Event, frozen=True, gc=False):
    """A ring worker or the parameter server applied a step that was committed in `view`.

    `step`, `weights`, `momentum` and `consumed` describe the new state. `pre` and `post` are the
    digests `[weights, momentum, cursor]` of the old and the new state.
    """

    incarnation: int
    generation: int
    view: int
    step: int
    pre: list[str]
    post: list[str]
    weights: str | None
    momentum: str | None
    consumed: str | None


class TrainInstall(_Event, frozen=True, gc=False, rename={"source": "from"}):
    """A process replaced its state. `source` is the donor, or the process itself for a local copy."""

    incarnation: int
    generation: int
    step: int
    source: str
    digests: list[str]


class TrainAdopt(_Event, frozen=True, gc=False, rename={"source": "from"}):
    """A worker received weights from the parameter server. `digests` holds only their digest."""

    incarnation: int
    generation: int
    step: int
    source: str
    digests: list[str]


class TrainCheckpoint(_Event, frozen=True, gc=False):
    """A process wrote the state with this digest to disk, and synced it."""

    generation: int
    step: int
    digest: str


class TrainRollback(_Event, frozen=True, gc=False):
    """The hub began a new generation from the state with this `step` and `digest`.

    `candidates` lists the states that it chose from, as `[id, incarnation, generation, step, digest]`.
    The list is empty for a parameter server.
    """

    generation: int
    step: int
    digest: str
    candidates: list[list[str | int]]


class _Reasoned(_Event, frozen=True, gc=False):
    """A record with a reason, and the peer that it is about."""

    step: int
    peer: str | None
    why: str


class TrainPause(_Reasoned, frozen=True, gc=False):
    """The hub cannot form a view. `why` is `min_workers`, `no_samples` or `no_state`."""


class TrainEvict(_Reasoned, frozen=True, gc=False):
    """The hub evicted a live member, for a reported link (`suspected`) or a missed deadline (`late`)."""


class TrainOverdue(_Event, frozen=True, gc=False):
    """A step missed its deadline. `peers` is the member that the hub waits for, or both ends of a link."""

    step: int
    peers: list[str]


class TrainReject(_Reasoned, frozen=True, gc=False):
    """A process rejected a message from `peer`.

    Reasons: old_generation, old_view, old_step, old_incarnation, not_member, duplicate, base.
    """


TrainingEvent = (
    TrainView
    | TrainGradient
    | TrainCommit
    | TrainApply
    | TrainInstall
    | TrainAdopt
    | TrainCheckpoint
    | TrainRollback
    | TrainPause
    | TrainEvict
    | TrainOverdue
    | TrainReject
)
Effect = SendMessage | Timer | TrainingEvent
