"""The events in a job's record, and their JSON encoding.

The record is an append-only log through which supervisors and the operator coordinate. Events are
appended in atomic *batches*. An `...Authorised` event must be durable before the action that it
permits. `record_transitions.py` defines when each event is legal. Batches are hashed, so class and
field names are part of the stored format.

A *submission* is one try at running the job, and an *attempt* is one Start call for it. A Start
creates a scheduler *object*, whose name `obj` is `submission/attempt/id`. Only the submission's
*canonical* object may run. An *incarnation* is one start of a supervisor, a Find lists the job's
objects, and "person" means the operator. `at` and `deadline` are times in nanoseconds.
"""

import re
from types import MappingProxyType
from typing import Any, Final, Literal, cast

import msgspec

from simharness.systems.supervisor.config import Abandon, Policy, Shape, Timing

CallKind = Literal["hold", "release", "requeue"]
CallEnd = Literal["ok", "refused", "fenced"]
OutcomeState = Literal["completed", "failed", "cancelled", "gave_up"]
EscalationKind = Literal["start_unresolved", "held", "launch_exhausted", "stop_stuck", "object_missing", "call_stuck"]
Answer = Literal[
    "abandon", "moot", "release", "resubmit", "give_up", "node_confirmed_dead", "checked", "confirmed_gone"
]

STORED_KEYS: Final = MappingProxyType({"submission": "n", "attempt": "a", "call_id": "cid"})
"""The JSON keys of the fields that the record's format abbreviates. Submissions and attempts are numbered from 1."""


def _to_snake_case(name: str) -> str:
    return re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower()


class _Event(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    tag_field="event",
    tag=_to_snake_case,
    rename=STORED_KEYS,
):
    """Shared settings: immutable, strict, tagged with its name in snake case."""


class JobDeclared(_Event, frozen=True, kw_only=True):
    """The job, and the settings that every reader of its record uses."""

    job: str
    shape: Shape
    policy: Policy
    shared: bool
    abandon: Abandon
    timing: Timing


class SubmissionAuthorised(_Event, frozen=True, kw_only=True):
    """A new submission may run the job, from checkpoint step `resume`."""

    submission: int
    resume: int
    why: str
    at: int


class AttemptAuthorised(_Event, frozen=True, kw_only=True):
    """Only incarnation `by` may send the Start of this attempt, and only once."""

    submission: int
    attempt: int
    by: str
    deadline: int


class ObjectSeen(_Event, frozen=True, kw_only=True):
    """The scheduler has an object with these labels."""

    job: str
    submission: int
    attempt: int
    obj: str


class AttemptFailed(_Event, frozen=True, kw_only=True):
    """The Start was refused: it has no effect, ever."""

    submission: int
    attempt: int


class AttemptAbandoned(_Event, frozen=True, kw_only=True):
    """Supervisors stop waiting for the Start's result. The Start may still create an object."""

    submission: int
    attempt: int
    by: Literal["policy", "person"]


class LaunchExhausted(_Event, frozen=True, kw_only=True):
    """Every attempt of the submission is used up."""

    submission: int
    at: int


class ObjectChosen(_Event, frozen=True, kw_only=True):
    """The canonical object of the submission. It never changes."""

    submission: int
    obj: str


class ObjectRetired(_Event, frozen=True, kw_only=True):
    """An object that will never be opened and may be stopped."""

    obj: str
    at: int


class OpenAuthorised(_Event, frozen=True, kw_only=True):
    """The canonical object of the submission may run."""

    submission: int
    obj: str


class FenceAuthorised(_Event, frozen=True, kw_only=True):
    """The submission is given up because its node is lost, so its canonical object may be stopped."""

    submission: int
    obj: str
    at: int


class SubmissionEnded(_Event, frozen=True, kw_only=True):
    """The submission's canonical object was seen to have ended."""

    submission: int
    cause: str
    at: int


class CallAuthorised(_Event, frozen=True, kw_only=True):
    """Incarnation `by` may send this Hold, Release or Requeue until `deadline`."""

    call_id: str
    kind: CallKind
    obj: str
    by: str
    deadline: int
    runs: int | None = None
    """The object's requeue count, which identifies its execution. None if it was not running."""


class CallClosed(_Event, frozen=True, kw_only=True):
    """The call can have no further effect: it was answered, or its time ran out (`fenced`)."""

    call_id: str
    how: CallEnd


class CallStalled(_Event, frozen=True, kw_only=True):
    """A call had no effect and is repeated. `call` is `find`, or the operation and its object: `release:1/1/7`."""

    call: str
    at: int


class StallEnded(_Event, frozen=True, kw_only=True):
    """A stalled call has had its effect, or is no longer needed."""

    call: str


class StopSent(_Event, frozen=True, kw_only=True):
    """The object's first Stop was sent. `at` is when the call returned, with or without a result."""

    obj: str
    at: int


class ObjectAbsent(_Event, frozen=True, kw_only=True):
    """A Find omitted a known object. The wait before asking the operator starts at `at`."""

    obj: str
    at: int


class ObjectListed(_Event, frozen=True, kw_only=True):
    """An absent object is listed again."""

    obj: str


class StopVerified(_Event, frozen=True, kw_only=True):
    """The object ended for good."""

    obj: str
    at: int


class ObjectGone(_Event, frozen=True, kw_only=True):
    """The operator found that the object no longer exists."""

    obj: str
    by: Literal["person"] = "person"
    at: int


class Hold(_Event, frozen=True, kw_only=True):
    """Nothing is to be launched until a release."""

    by: Literal["person", "policy"]
    why: str
    at: int


class Release(_Event, frozen=True, kw_only=True):
    """The hold ends."""

    by: Literal["person", "cessation"]
    at: int


class RequeueRequested(_Event, frozen=True, kw_only=True):
    """The operator wants the running object back in the queue."""

    at: int


class ResubmitRequested(_Event, frozen=True, kw_only=True):
    """The operator wants a further submission after one that is over."""

    at: int


class CancelRequested(_Event, frozen=True, kw_only=True):
    """The operator cancels the job."""

    at: int


class GiveUp(_Event, frozen=True, kw_only=True):
    """The operator stops further retries, which ends the job with the outcome `gave_up`."""

    at: int


class OutcomeDecided(_Event, frozen=True, kw_only=True):
    """How the job ended."""

    state: OutcomeState
    cause: str
    at: int


class CleanupSeen(_Event, frozen=True, kw_only=True):
    """The first of the two Finds that must show nothing alive after a cancel."""

    at: int


class CleanupCompleted(_Event, frozen=True, kw_only=True):
    """After a cancel: nothing of the job is pending or running."""

    at: int


class Settled(_Event, frozen=True, kw_only=True):
    """The record is closed."""

    at: int


class EscalationRaised(_Event, frozen=True, kw_only=True):
    """A question to the operator about `subject`."""

    id: str
    kind: EscalationKind
    subject: str
    at: int


class EscalationAnswered(_Event, frozen=True, kw_only=True):
    """The operator's answer."""

    id: str
    answer: Answer
    at: int


JobEvent = (
    JobDeclared
    | SubmissionAuthorised
    | AttemptAuthorised
    | ObjectSeen
    | AttemptFailed
    | AttemptAbandoned
    | LaunchExhausted
    | ObjectChosen
    | ObjectRetired
    | OpenAuthorised
    | FenceAuthorised
    | SubmissionEnded
    | CallAuthorised
    | CallClosed
    | CallStalled
    | StallEnded
    | StopSent
    | ObjectAbsent
    | ObjectListed
    | StopVerified
    | ObjectGone
    | Hold
    | Release
    | RequeueRequested
    | ResubmitRequested
    | CancelRequested
    | GiveUp
    | OutcomeDecided
    | CleanupSeen
    | CleanupCompleted
    | Settled
    | EscalationRaised
    | EscalationAnswered
)
Batch = tuple[JobEvent, ...]

_ENCODER: Final = msgspec.json.Encoder(order="sorted")
_DECODER: Final = msgspec.json.Decoder(Batch)


def kind_of(event: JobEvent) -> str:
    """Return the event's name in the stored format, such as `object_seen`."""
    return cast("str", type(event).__struct_config__.tag)


def encode_batch(batch: Batch) -> bytes:
    """Return the canonical bytes of a batch: a JSON array of objects with sorted keys."""
    return _ENCODER.encode(batch)


def decode_batch(data: bytes) -> Batch:
    """Parse a batch from JSON.

    Raises:
        msgspec.DecodeError: If `data` is not JSON, or does not match the schema exactly.
    """
    return _DECODER.decode(data)


def raw(batch: Batch) -> list[dict[str, Any]]:
    """Return a batch as plain JSON values, for readers that know nothing of these classes."""
    return cast("list[dict[str, Any]]", msgspec.to_builtins(batch))
