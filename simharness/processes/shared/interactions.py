"""The points at which a process in a service test interacts with the outside world.

An `Interaction` is one connection attempt, request, reply, file change or SQLite statement. Similar
interactions share a `Site`, such as "web sends `UPDATE orders` to db", and each is a *visit* to that
site. A site stays the same when timing and values change, so a search can aim a fault at "the second
visit to this site" and save that in a scenario file.

Interactions are unrelated to `Operation` events, which are the client calls in a history.
"""

from collections.abc import Mapping
from enum import IntEnum, auto
from typing import Any, Final, Literal

import msgspec

from simharness.processes.faults.sockets import ConnectionFault, RequestLoss
from simharness.processes.shared.statement_origins import StatementOrigin
from simharness.simulator.scenario import triggers
from simharness.simulator.scenario.faults.peers import ProcessExit, Restart
from simharness.simulator.scenario.mutations import Mutation

INTERACTION: Final = "ProgramInteraction"
"""The kind of the event that `Interaction.as_event` builds."""
AT_STATEMENT: Final = "a statement of SQLite"
"""A special value of `Stall.line`: stall the thread that is about to run the peer's latest SQLite statement."""
OPEN_SQLITE: Final = "sqlite3.connect"
"""The text and the summary of the pseudo-statement that opens a connection of SQLite."""
UNKNOWN_TABLE: Final = "?"
"""An entry of `Interaction.tables`: the statement also reads from something that we could not identify."""

SqlDialect = Literal["postgres", "mysql", "sqlite"]


class RequestEffect(IntEnum):
    """The effect of a request on its receiver's state. The effect of several requests is their maximum."""

    ROUTINE = auto()
    """A request that a client library sends by itself, such as a handshake."""
    END = auto()
    """Ends a transaction, whose statements have their own effects. No `Interaction` has this value."""
    READ = auto()
    MAY_WRITE = auto()
    """A script, a call of an unknown SQL function, or a message of an unknown protocol."""
    WRITE = auto()

    @property
    def can_write(self) -> bool:
        """Whether searches and reports treat the request as a write."""
        return self >= RequestEffect.MAY_WRITE


_EVENT_FIELDS: Final[Mapping[RequestEffect, Mapping[str, object]]] = {
    RequestEffect.ROUTINE: {"writes": "no", "is_routine": True},
    RequestEffect.READ: {"writes": "no", "is_routine": False},
    RequestEffect.MAY_WRITE: {"writes": "unknown", "is_routine": False},
    RequestEffect.WRITE: {"writes": "yes", "is_routine": False},
}
"""How the bundle format stores the effect of an interaction."""


class Site(triggers.Site, frozen=True, kw_only=True):
    """A group of interactions with the same services and operation, whatever the replica, connection or values."""

    service: str
    """The service that acts. For a reply, this is the server."""
    type: Literal["connect", "request", "reply", "change", "changed", "statement", "event", "line", "members"]
    """Besides the three network types:

    - `change`: just before a file is changed.
    - `changed`: after the last file change, but before the packets that follow it.
    - `statement`: just before SQLite runs a statement.
    - `event`: a service records an event that the block has named with `sim.after_events`.
    - `line`: a line of code that can stall. It has no interactions, so it cannot trigger a fault.
    - `members`: some members of a cluster, which the fault list isolates. It has no interactions either.
    """
    other: str
    """The service at the other end. For a file or a statement, this equals `service`."""
    summary: str
    """The request without its values, such as `UPDATE orders` or `PUT /orders/*`.

    A reply uses its request's summary.
    """

    event_kind = INTERACTION

    @classmethod
    def of_event(cls, event: Mapping[str, Any]) -> "Site | None":
        """Return the site of an interaction; None for other events."""
        interaction = interaction_of(event)
        return None if interaction is None else interaction.site

    @property
    def is_request(self) -> bool:
        """Whether this is a request."""
        return self.type == "request"

    @property
    def complexity(self) -> int:
        """1 for a reply, because waiting for its request is simpler."""
        return int(self.type == "reply")

    def aim(self, fault: Mutation, visit: Mapping[str, Any]) -> Mutation:
        """Give a connection fault the port of the visit. Ports vary with a test's arguments, so a scenario names none."""
        if isinstance(fault, ConnectionFault) and fault.other is not None and fault.port is None:
            return msgspec.structs.replace(fault, port=visit.get("tcp_port"))
        return fault

    def side_effect(self, fault: Mutation, visit: Mapping[str, Any], at_ns: int) -> Mutation | None:
        """Let the receiver discard the request, to simulate a crash just before it was sent."""
        port = visit.get("tcp_port")
        if isinstance(fault, ProcessExit | Restart) and fault.loses_request and port is not None:
            return RequestLoss(at_ns=at_ns, peer=visit["other_peer"], other=visit["peer"], port=port)
        return None

    @classmethod
    def of_line(cls, peer: str, line: str) -> "Site":
        """Return the site of a line at which a peer can stall. `line` is as in `Stall`."""
        return cls(service=peer, type="line", other=peer, summary=line)

    @property
    def is_file(self) -> bool:
        """Whether this is a file change, such as `rename state.json`.

        An immediate kill here interrupts the host call.
        """
        return self.type in ("change", "changed")

    @property
    def opens_connection(self) -> bool:
        """Whether this opens a connection, to a server or to a database of SQLite."""
        return self.type == "connect" or (self.type == "statement" and self.summary == OPEN_SQLITE)

    @property
    def listed(self) -> "Site":
        """The site under which a search lists this one. A reply belongs to the site of its request."""
        if self.type != "reply":
            return self
        return msgspec.structs.replace(self, service=self.other, type="request", other=self.service)

    def __str__(self) -> str:
        """Describe the site, as in `db to worker: reply to COMMIT`."""
        if self.type in ("line", "members"):
            return self.summary
        if self.type == "changed":
            return f"{self.service}: done with {self.summary}"
        if self.type in ("change", "statement", "event"):
            return f"{self.service}: {self.summary}"
        prefix = {"connect": "connect to ", "request": "", "reply": "reply to "}[self.type]
        return f"{self.service} to {self.other}: {prefix}{self.summary or 'a message'}"


class Interaction(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind", tag=INTERACTION):
    """One visit to a site. `peer` and `other_peer` are the replicas of the site's two services."""

    site: Site
    peer: str
    other_peer: str
    connection: int = 0
    """The run-wide number of the TCP connection or UDP port pair. 0 for a file change.

    For a statement, this is the number of the SQLite connection within the peer.
    """
    tcp_port: int | None = None
    """The client's port, or None if the interaction does not use TCP."""
    effect: RequestEffect
    """For a reply, the effect of the request that it answers."""
    parents: tuple[str, ...] = ()
    """The peers that had a child process, which a fault could kill, when the message was sent."""
    text: str = ""
    """The SQL of a statement, with its values."""
    tables: tuple[str, ...] = ()
    """The tables that an SQL statement names."""
    is_uncommitted: bool = False
    """Whether an SQL statement runs inside a transaction that it does not end."""
    is_by_sqlite: bool = False
    """For a `change`: whether SQLite changes one of its own files."""
    origin: StatementOrigin | None = None
    """The code that runs a statement of SQLite. For other requests, see `Request.origin`."""

    @property
    def client(self) -> str:
        """The service that has sent the request."""
        return self.site.other if self.site.type == "reply" else self.site.service

    def as_event(self) -> dict[str, Any]:
        """Return the event that records this interaction. `interaction_of` is the inverse."""
        event: dict[str, Any] = msgspec.to_builtins(self)
        del event["effect"]
        for name in ("parents", "text", "tables", "is_uncommitted", "is_by_sqlite", "origin"):
            if value := event.pop(name):
                event[name] = list(value) if isinstance(value, tuple) else value
        return {**event, **_EVENT_FIELDS[self.effect]}


def site_of(trigger: triggers.After) -> Site | None:
    """Return the site that a trigger waits for, with its fields."""
    return trigger.site if isinstance(trigger.site, Site) else None


def interaction_of(event: Mapping[str, Any]) -> Interaction | None:
    """Return the interaction that an event records; None for other events."""
    if event["kind"] != INTERACTION:
        return None
    effect = next((effect for effect, fields in _EVENT_FIELDS.items() if fields.items() <= event.items()), None)
    try:
        return msgspec.convert({**event, "effect": effect}, Interaction)
    except msgspec.ValidationError:  # a user's host happens to record events of the same kind
        return None
