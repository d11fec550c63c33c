"""`Status`, what a member knows about itself."""

from typing import Annotated, Any

import msgspec

from simharness.support.checked_struct import CheckedStruct
from simharness.support.safe_repr import shown

_AnyInt = Annotated[int, msgspec.Meta()]
"""Unlike a plain `int` in a checked struct, it may be negative or huge."""


class Status(CheckedStruct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a client's `status()`. Give the fields that the member knows, as of one instant.

    A member of several groups returns a list, with one status for each group.

    Example:
        >>> status = sim.workloads.Status(is_leader=False, follows="db-2", term=3, index=41)
    """

    is_leader: bool | None = None
    follows: str | None = None
    """The host name or address of the peer that the member takes for its leader."""
    term: _AnyInt | None = None
    """The election term or epoch. It never falls, and has at most one leader."""
    index: _AnyInt | None = None
    """A position that falls only when the member restarts, such as Raft's commit index."""
    revision: _AnyInt | None = None
    """A position that never falls, such as the revision of a store."""
    digest: _AnyInt | str | None = None
    """A hash of the member's data at `revision`. Without that, it belongs to `index`."""
    group: str = ""
    """The shard or Raft group. Members are compared only within a group."""
    extra: dict[str, Any] = msgspec.field(default_factory=dict)
    """Plain data for your own rules."""


def checked_statuses(result: object, method: str) -> list[Status]:
    """Return the result of `status()` as a list.

    Raises:
        TypeError: If it has the wrong shape.
    """
    statuses: list[Any] = result if isinstance(result, list) else [result]
    if not all(isinstance(status, Status) for status in statuses):
        raise TypeError(f"{method} must return a `sim.workloads.Status`, or a list of them, not {shown(result)}")
    if len({status.group for status in statuses}) < len(statuses):
        raise TypeError(f"{method} returns two statuses of one group. Give each its own `group`")
    if any(status.digest is not None and status.index is None and status.revision is None for status in statuses):
        raise TypeError(f"{method} returns a `digest` without the `revision` or `index` to which it belongs")
    return statuses
