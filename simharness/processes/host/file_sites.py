"""Let a service test crash a service at a chosen file operation.

A *site* is a place at which a fault can strike, and a *visit* is one occasion on which the process
reaches it. Files have two types of site: `change` is just before an operation such as "write
pg_wal/*", and `changed` is between the latest operation and the next packets that the process sends.

The engine only learns of visits after the turn, when the process waits again. That is too late to
prevent the operation, so this module asks at each visit whether a fault is going to kill the peer.
"""

import re
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from typing import Final, Literal

from simharness.processes.disk.disk_calls import FileChange, ProcessStoppedError
from simharness.processes.shared.interactions import Interaction, RequestEffect, Site

_MAX_NAMES: Final = 64
"""A store may name its files after its keys, so all further name patterns share the name `*`."""
_BULK_THRESHOLD: Final = 32
"""Beyond this many changes at one site in one turn, only the 64th, 128th and so on count as visits."""
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_TEMPFILE_NAME: Final = re.compile(r"\btmp[a-z0-9_]{8}\b")
_RANDOM_PART: Final = re.compile(r"\w{6,}")
"""`mkstemp` generates six random characters in C and eight in Python. They may all be letters."""
_WORD: Final = re.compile(r"[^ -/:-@\[-`{-~]+")
"""A run of characters other than spaces and ASCII punctuation."""
_STEM: Final = re.compile(r"(?![0-9A-Fa-f]{6,}$)([A-Za-z]+)([0-9]*)")
"""Letters followed by an optional number. Long hexadecimal words are ids, and do not match."""
_ADJACENT_WILDCARDS: Final = re.compile(r"\*([-_.: ]*\*)+")
_MIN_STEM_LENGTH: Final = 3
"""A shorter prefix, as in `a17`, is treated as part of the number."""


class FileSites:
    """Tracks one peer's visits to file sites, across restarts.

    While `is_watched` is true, `ProcessHost` calls `before_change` during a turn and
    `dies_before_packets` at its end. The orchestrator then collects the visits with `take_turn`.

    Args:
        peer: The peer's id.
        service: The name of the peer's service.
        is_fatal: Returns whether a fault kills the peer at a site. The second argument is the
            number of visits in this turn, which the engine has not counted yet.
    """

    def __init__(self, peer: str, service: str, is_fatal: Callable[[Site, int], bool]) -> None:
        self._peer = peer
        self._service = service
        self._is_fatal = is_fatal
        self._is_watched = False
        self._name_patterns: dict[str, None] = {}
        """The name patterns that have their own sites."""
        self._latest_change: str | None = None
        """The summary of the latest change, or None if packets have been sent since."""

        # These describe the current turn. `take_turn` resets them.
        self._change_counts = Counter[str]()
        self._visits: list[Interaction] = []
        self._visit_counts = Counter[Site]()

    @property
    def is_watched(self) -> bool:
        """Whether a `world.faults` block may hit the peer now. If not, changes are not tracked."""
        return self._is_watched

    def watch(self, *, is_on: bool) -> None:
        """Turn tracking on or off, and forget the latest change.

        Called when a `world.faults` block begins or ends, and when a process starts.
        """
        self._is_watched = is_on
        self._latest_change = None

    def before_change(self, change: FileChange) -> None:
        """Visit the site of a change.

        Raises:
            ProcessStoppedError: If the process dies before the change.
        """
        if not change.path:
            return
        if not change.is_scheduled:
            # The thread runs in real time, so its events would not be deterministic.
            return
        summary = f"{change.kind.removesuffix('_dir')} {self._assign_name_pattern(change)}"
        self._latest_change = summary
        self._change_counts[summary] += 1
        count = self._change_counts[summary]
        is_visit = count <= _BULK_THRESHOLD or count.bit_count() == 1
        if is_visit and self._visit("change", summary, is_by_sqlite=change.is_by_sqlite):
            raise ProcessStoppedError

    def dies_before_packets(self) -> bool:
        """Visit the `changed` site of the latest change. Return whether the process dies there."""
        summary = self._latest_change
        self._latest_change = None
        return summary is not None and self._visit("changed", summary)

    def take_turn(self) -> list[Interaction]:
        """Return the visits since the last call."""
        visits = self._visits
        self._visits = []
        self._change_counts.clear()
        self._visit_counts.clear()
        return visits

    def _assign_name_pattern(self, change: FileChange) -> str:
        name = without_values(change.path, is_temporary=change.is_temporary)
        if len(self._name_patterns) < _MAX_NAMES:
            self._name_patterns[name] = None
        return name if name in self._name_patterns else "*"

    def _visit(self, type_: Literal["change", "changed"], summary: str, *, is_by_sqlite: bool = False) -> bool:
        """Record a visit, and return whether a fault kills the peer there."""
        site = Site(service=self._service, type=type_, other=self._service, summary=summary)
        visit = Interaction(
            site=site, peer=self._peer, other_peer=self._peer, effect=RequestEffect.WRITE, is_by_sqlite=is_by_sqlite
        )
        self._visits.append(visit)
        self._visit_counts[site] += 1
        return self._is_fatal(site, self._visit_counts[site])


@lru_cache(maxsize=4096)  # each example changes the same files again
def without_values(path: str, *, is_temporary: bool = False) -> str:
    """Return the pattern of a path, such as `pg_wal/*` or `segment*.log`.

    Each pattern is one site, which keeps their number small, however many files the service writes.
    If the file is temporary, every long word in its name is assumed to be random.
    """
    if is_temporary:
        directory, slash, name = path.rpartition("/")
        path = directory + slash + _RANDOM_PART.sub("*", name)
    path = _UUID.sub("*", path)
    path = _TEMPFILE_NAME.sub("*", path)
    path = _WORD.sub(_mask_word, path)
    return _ADJACENT_WILDCARDS.sub("*", path)


def _mask_word(word: re.Match[str]) -> str:
    """Keep a plain word, turn `segment12` into `segment*`, and turn anything else into `*`."""
    if (match := _STEM.fullmatch(word[0])) is None:
        return "*"
    letters, number = match.groups()
    if not number:
        return letters
    return f"{letters}*" if len(letters) >= _MIN_STEM_LENGTH else "*"
