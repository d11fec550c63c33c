"""The three forms in which a simulated supervisor run is traced.

`World` always hashes its steps with `TraceHash`, so that two runs can be compared. On request it
also formats each step with `readable`, and collects structured records with `RecordingChecker`.
Those records go into the engine's output bundle and into the log that `--trace` prints.
"""

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from typing import Any, Final

from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.supervisor.world.invariants import Batch, InvariantChecker, Plain

_LAST_LINES: Final = 40


class TraceHash:
    """BLAKE2b over (step, now, actor, op, reply) of every step."""

    __slots__ = ("_hash", "_lines", "add")

    def __init__(self) -> None:
        self._hash = blake2b(digest_size=16)
        self._lines: list[str] = []
        self.add: Final = self._lines.append
        """Adds one step, as a line. The lines are hashed when the digest is read."""

    def hexdigest(self) -> str:
        """Return the hash of what was added so far."""
        if self._lines:
            self._hash.update("\n".join(self._lines).encode() + b"\n")
            self._lines.clear()
        return self._hash.hexdigest()


class RecordingChecker(InvariantChecker):
    """An invariant checker that also turns each notification into a trace record.

    Every override records first and checks second, so the trace includes the notification that
    raises a violation. Records accumulate until `take` is called.
    """

    def __init__(self, plain: Plain, skip: Iterable[str] = ()) -> None:
        super().__init__(plain, skip)
        self._records: list[dict[str, Any]] = []

    def take(self) -> list[dict[str, Any]]:
        """Return the records since the last call."""
        records = self._records
        self._records = []
        return records

    def note(self, kind: str, **fields: Any) -> None:
        """Append a trace record."""
        self._records.append({"kind": kind, **fields})

    def proposed(self, incarnation: str, version: int, batch: Batch) -> None:
        """Record a proposal."""
        self.note("Proposed", incarnation=incarnation, version=version, batch=list(self._plain(batch)))
        super().proposed(incarnation, version, batch)

    def acknowledge(self, version: int, batch: Batch) -> None:
        """Record an acknowledged batch, unless it repeats an earlier acknowledgement."""
        known = self.acknowledged
        if version > len(known) or (known[version - 1] is not batch and known[version - 1] != batch):
            self.note("Acknowledged", version=version, batch=list(self._plain(batch)))
        super().acknowledge(version, batch)

    def survived(self, batches: Sequence[Batch]) -> None:
        """Record what a power cut has left of the record."""
        self.note("RecordSurvived", batches=[list(self._plain(batch)) for batch in batches])
        super().survived(batches)

    def created(self, obj: str, *, gated: bool) -> None:
        """Record the creation of a scheduler object."""
        self.note("Created", obj=obj, gated=gated)
        super().created(obj, gated=gated)

    def changed(self, obj: str, field: str, old: Any, new: Any) -> None:
        """Record a change to a scheduler object."""
        self.note("Changed", obj=obj, field=field, old=old, new=new)
        super().changed(obj, field, old, new)

    def trainer(self, key: str, *, alive: bool) -> None:
        """Record a trainer's start or end."""
        self.note("Trainer", key=key, alive=alive)
        super().trainer(key, alive=alive)

    def durable(self, steps: Iterable[int]) -> None:
        """Record which checkpoints are durable."""
        ordered = sorted(steps)
        self.note("CheckpointsDurable", steps=ordered)
        super().durable(ordered)

    def listed(self, steps: Iterable[int]) -> None:
        """Record what a power cut has left of the checkpoints."""
        ordered = sorted(steps)
        self.note("CheckpointsSurvived", steps=ordered)
        super().listed(ordered)

    def stop_landed(self, obj: str) -> None:
        """Record the landing of a Stop."""
        self.note("StopLanded", obj=obj)
        super().stop_landed(obj)

    def issued(self, incarnation: str, version: int, call: str, subject: str) -> None:
        """Record a call."""
        self.note("CallIssued", incarnation=incarnation, version=version, call=call, subject=subject)
        super().issued(incarnation, version, call, subject)

    def found(self, incarnation: str, objs: Sequence[str]) -> None:
        """Record the reply of a Find."""
        self.note("Found", incarnation=incarnation, objs=list(objs))
        super().found(incarnation, objs)

    def resolves(self, incarnation: str) -> None:
        """Record that a supervisor starts looking for the newest checkpoint."""
        self.note("Resolves", incarnation=incarnation)
        super().resolves(incarnation)

    def tampered(self) -> None:
        """Record the tampering."""
        self.note("Tampered")
        super().tampered()

    def read_begins(self, incarnation: str) -> None:
        """Record the start of a read."""
        self.note("ReadBegins", incarnation=incarnation)
        super().read_begins(incarnation)

    def read_ends(self, incarnation: str, *, refused: bool) -> None:
        """Record the result of a read."""
        self.note("ReadEnds", incarnation=incarnation, refused=refused)
        super().read_ends(incarnation, refused=refused)


def step_prefix(step: int, now_ns: int) -> str:
    """Format the first two columns of a trace line: the step number and the time."""
    seconds, fraction_ns = divmod(now_ns, NS_PER_S)
    return f"{step:5} {seconds:6}.{fraction_ns // NS_PER_MS:03} s"


def readable(step: int, now_ns: int, actor: str, op: str, reply: str) -> str:
    """Return a step as a readable line."""
    return f"{step_prefix(step, now_ns)}  {actor:<14} {op:<44} {reply}"


def last_lines(lines: Sequence[str]) -> list[str]:
    """Return the end of a trace, which is shown with a violation."""
    return list(lines[-_LAST_LINES:])
