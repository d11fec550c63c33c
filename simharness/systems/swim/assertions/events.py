"""The events by which any peer reports its membership protocol (docs/reference/membership.md).

The bundled SWIM is known to record all of them correctly. Other peers may omit some or get them
wrong, so `ReportedEvents` validates their events and tells the checkers what is missing.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from simharness.errors import InputError
from simharness.extension import Payload, SnapshotView, Subscription

TRANSITION: Final = "SwimTransition"
PROBE_ACKED: Final = "SwimProbeAcked"
PROBE_TIMED_OUT: Final = "SwimProbeTimedOut"
INCARNATION_BUMPED: Final = "SwimIncarnationBumped"

UNKNOWN: Final = SnapshotView.UNKNOWN
ALIVE: Final = "Alive"
SUSPECT: Final = "Suspect"
DEAD: Final = "Dead"
_STATES: Final = (ALIVE, SUSPECT, DEAD, UNKNOWN)
_OPTIONAL_FIELDS: Final = ("from", "probe_kind", "incarnation")


class MissingInput(NamedTuple):
    """Why an assertion cannot be decided, as the arguments of `Checker.inconclusive`."""

    reason: str
    next_step: str


RECORD_IT: Final = "Make the host record that event, or check a later time"
ADD_SNAPSHOTS: Final = "Add `snapshots`, or set `snapshot_every_ms`"
CHECK_WHILE_UP: Final = "Check a time at which the peers are up"


class ReportedEvents:
    """Validates the events of `reporters`, and remembers what they have reported, even across restarts."""

    def __init__(self, reporters: tuple[str, ...], peer_ids: tuple[str, ...]) -> None:
        self._reporters = reporters
        # The allowed values by event kind and field. None allows any integer that is not negative.
        self._allowed: dict[str, dict[str, tuple[str, ...] | None]] = {
            TRANSITION: {"peer": peer_ids, "to": _STATES, "from": _STATES, "incarnation": None},
            PROBE_ACKED: {"target": peer_ids},
            PROBE_TIMED_OUT: {"target": peer_ids, "probe_kind": ("direct", "indirect")},
            INCARNATION_BUMPED: {"to": None, "from": None},
        }
        self._kinds_seen: set[tuple[str, str]] = set()  # (reporter, event kind)
        self.members: set[str] = set()
        """The peers that have reported an event or were named in one. This tells members from clients."""
        self.has_suspect_state = False
        """Whether any reporter has held a peer Suspect."""

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Return the subscriptions that keep this object up to date."""
        return tuple(
            Subscription(kind, "host_id", peer, self._on_event) for kind in self._allowed for peer in self._reporters
        )

    def describe_missing(self, kind: str, peers: Iterable[str]) -> MissingInput | None:
        """Name the reporters among `peers` that have recorded no event of `kind`. Return None if there are none."""
        silent = [peer for peer in peers if peer in self._reporters and (peer, kind) not in self._kinds_seen]
        return MissingInput(f"{', '.join(silent)} recorded no `{kind}` event", RECORD_IT) if silent else None

    def _on_event(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        assert host is not None
        kind = event["kind"]
        for field, allowed in self._allowed[kind].items():
            if field in event or field not in _OPTIONAL_FIELDS:
                _validate_field(host, event, field, allowed)
            if field in ("peer", "target"):
                self.members.add(event[field])
        if kind == TRANSITION and event["to"] == SUSPECT:
            self.has_suspect_state = True
        self.members.add(host)
        self._kinds_seen.add((host, kind))


def _validate_field(host: str, event: Payload, field: str, allowed: tuple[str, ...] | None) -> None:
    value = event.get(field)
    if allowed is None:
        is_valid = type(value) is int and value >= 0
        expected = "an integer, 0 or more"
    else:
        is_valid = value in allowed
        expected = f"one of {', '.join(allowed)}"
    if not is_valid:
        found = repr(value) if field in event else "the event without this field"
        rule = f"peer {host} recorded {found}. It must be {expected}"
        raise InputError(file=None, field=f"{event['kind']}.{field}", rule=rule)
