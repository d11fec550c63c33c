"""The messages between Raft servers, and between a client and a server.

The server messages follow figures 2 and 13 of the Raft paper (Ongaro and Ousterhout 2014). The paper
uses RPCs, whereas here a response is a separate message that names its sender.
"""

from typing import Literal

import msgspec


class Entry(msgspec.Struct, frozen=True):
    """One entry of the log. An empty command changes nothing."""

    term: int
    command: str


class RequestVote(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A candidate asks for a vote."""

    term: int
    candidate: str
    last_index: int
    last_term: int


class Vote(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The answer to `RequestVote`."""

    term: int
    voter: str
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The leader sends entries that follow `previous_index`; without entries it is a heartbeat."""

    term: int
    leader: str
    previous_index: int
    previous_term: int
    entries: tuple[Entry, ...]
    commit_index: int
    sent_at_ns: int
    """The time on the leader's clock. The follower echoes it, and the leader renews its read lease from that time."""


class InstallSnapshot(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The leader sends its snapshot, because it no longer has the entries that the follower needs."""

    term: int
    leader: str
    last_index: int
    last_term: int
    state: str
    sent_at_ns: int


class Appended(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The answer to `AppendEntries` and `InstallSnapshot`."""

    term: int
    follower: str
    success: bool
    match_index: int
    """After success: the last index at which both logs are equal. Otherwise: the last index at which they may be equal."""
    sent_at_ns: int


class Request(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A client asks for one operation. `number` increases within a `session`, which lets servers detect duplicates."""

    client: str
    session: str
    number: int
    call: Literal["get", "put"]
    key: str
    value: int | None = None


class Reply(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The answer to `Request`. If the server refused the request, it was not executed, and `leader` may name a better server."""

    number: int
    refused: bool = False
    value: int | None = None
    leader: str | None = None


ServerMessage = RequestVote | Vote | AppendEntries | InstallSnapshot | Appended
"""Messages between servers."""
Message = ServerMessage | Request | Reply
