"""A process's interactions with the outside: connects, requests, replies and file changes (ruling SV3).

An `Operation` is another thing: a call of a client in a history.
"""

from collections.abc import Mapping
from enum import IntEnum, auto
from typing import Any, Final, Literal

import msgspec

INTERACTION: Final = "ProgramInteraction"
"""The kind of the event. Its other fields come from `Interaction.as_event`."""
AT_STATEMENT: Final = "a statement of SQLite"
"""As `Stall.line`: the stall holds the thread of the peer's latest statement, which has not run yet."""


class RequestEffect(IntEnum):
    """The effect of a request on its receiver's state. The effect of several requests is their maximum."""

    ROUTINE = auto()
    """A driver sends it by itself, such as a handshake."""
    END = auto()
    """In a report: it ends a transaction, whose statements have their own effects."""
    READ = auto()
    MAY_WRITE = auto()
    """A script, a call of an unknown SQL function, or a message of an unknown protocol."""
    WRITE = auto()

    @property
    def can_write(self) -> bool:
        """Whether searches and reports treat it as a write."""
        return self >= RequestEffect.MAY_WRITE


_EVENT_FIELDS: Final[Mapping[RequestEffect, Mapping[str, object]]] = {
    RequestEffect.ROUTINE: {"writes": "no", "is_routine": True},
    RequestEffect.READ: {"writes": "no", "is_routine": False},
    RequestEffect.MAY_WRITE: {"writes": "unknown", "is_routine": False},
    RequestEffect.WRITE: {"writes": "yes", "is_routine": False},
}
"""How the bundle format stores the effect of an interaction."""


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """A class of interactions: both ends and the operation. Replicas, connections and values make no difference."""

    service: str
    type: Literal["connect", "request", "reply", "change", "changed", "statement", "line"]
    """`change` is just before a change of a file. `changed` is after the last change, before the packets that follow it.

    A `statement` is just before SQLite runs it.
    A `line` of code is a site only for stalls. It has no interactions, so no fault can follow it.
    """
    other: str
    """The service at the other side. For a file or a statement it is the service itself."""
    summary: str
    """The request without its values, such as `UPDATE orders` or `PUT /orders/*`. A reply has that of its request."""

    @classmethod
    def of_line(cls, peer: str, line: str) -> "Site":
        """Return the site of a line at which a peer can stall. `line` is as in `Stall`."""
        return cls(service=peer, type="line", other=peer, summary=line)

    @property
    def is_file(self) -> bool:
        """Whether it is a change of a file, such as `rename state.json`. A kill without a delay then falls inside the turn."""
        return self.type in ("change", "changed")

    @property
    def listed(self) -> "Site":
        """The site under which a search lists this one. A reply belongs to the site of its request."""
        if self.type != "reply":
            return self
        return msgspec.structs.replace(self, service=self.other, type="request", other=self.service)

    def __str__(self) -> str:
        """Return a text for people, such as `db to worker: reply to COMMIT`."""
        if self.type == "line":
            return self.summary
        if self.is_file or self.type == "statement":
            return f"{self.service}: {'done with ' if self.type == 'changed' else ''}{self.summary}"
        what = {"connect": "connect to ", "request": "", "reply": "reply to "}[self.type]
        return f"{self.service} to {self.other}: {what}{self.summary or 'a message'}"


class Interaction(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind", tag=INTERACTION):
    """One visit of a site."""

    site: Site
    peer: str
    other_peer: str
    connection: int = 0
    """The number of its TCP connection, or of its pair of UDP ports, in the run. 0 for a file.

    A statement has the number of its SQLite connection in its peer.
    """
    tcp_port: int | None = None
    """The port of the client of that connection. None without TCP."""
    effect: RequestEffect
    """A reply has that of its request."""
    parents: tuple[str, ...] = ()
    """The peers that have a child process while a message is sent."""
    text: str = ""
    """The SQL of a statement, with its values."""

    @property
    def client(self) -> str:
        """The service that has sent the request."""
        return self.site.other if self.site.type == "reply" else self.site.service

    def as_event(self) -> dict[str, Any]:
        """Return the event that records it."""
        event: dict[str, Any] = msgspec.to_builtins(self)
        del event["effect"]
        if not self.text:
            del event["text"]
        if event.pop("parents"):
            event["parents"] = list(self.parents)
        return {**event, **_EVENT_FIELDS[self.effect]}


def interaction_of(event: Mapping[str, Any]) -> Interaction | None:
    """Return the interaction that an event records; None for other events."""
    if event["kind"] != INTERACTION:
        return None
    effect = next((effect for effect, fields in _EVENT_FIELDS.items() if fields.items() <= event.items()), None)
    try:
        return msgspec.convert({**event, "effect": effect}, Interaction)
    except msgspec.ValidationError:  # a host of the user has chosen the same kind
        return None
