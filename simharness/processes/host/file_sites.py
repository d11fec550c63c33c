"""Turns the changes of a service's files into interactions, and stops its process where a fault kills it (ruling SV3)."""

from collections import Counter
from collections.abc import Callable
from typing import Final, Literal

from simharness.processes.disk.disk_calls import FileChange, ProcessStoppedError
from simharness.processes.host.file_names import without_values
from simharness.simulator.process_formats.interactions import Interaction, RequestEffect, Site

_MAX_NAMES: Final = 64
"""A store may name its files after its keys. So many names of one service get their own sites, and the others share one."""
_ALL_VISITS: Final = 32
"""So many changes at one site in one turn are visits. Of a bulk write, only the 64th, the 128th and so on are too."""


class FileSites:
    """The changes of the files of one peer, in all its processes.

    Args:
        peer: Its id.
        service: The name of its service.
        is_fatal: Tells whether a fault kills the peer at a site, after so many visits that the engine has not counted yet.
    """

    def __init__(self, peer: str, service: str, is_fatal: Callable[[Site, int], bool]) -> None:
        self._peer, self._service, self._is_fatal = peer, service, is_fatal
        self._is_watched = False
        self._names: dict[str, None] = {}
        self._unanswered: str | None = None
        """The summary of the last change, until the process next sends packets."""
        self._changes = Counter[str]()
        self._visits: list[Site] = []
        self._counts = Counter[Site]()
        """These three are of the current turn."""

    @property
    def is_watched(self) -> bool:
        """Whether a block of faults may hit the peer now. Other changes cost no time and no events."""
        return self._is_watched

    def watch(self, *, is_on: bool) -> None:
        """Begin anew, because a block of faults begins or ends, or because a process starts."""
        self._is_watched, self._unanswered = is_on, None

    def before_change(self, change: FileChange) -> None:
        """Visit the site of a change.

        Raises:
            ProcessStoppedError: If the process dies before the change.
        """
        if not (
            change.path and change.is_scheduled
        ):  # the events of a thread in real time would differ between equal runs
            return
        summary = self._unanswered = f"{change.kind.removesuffix('_dir')} {self._name_of(change)}"
        number = self._changes[summary] = self._changes[summary] + 1
        if (number <= _ALL_VISITS or number.bit_count() == 1) and self._visit("change", summary):
            raise ProcessStoppedError

    def dies_before_packets(self) -> bool:
        """Visit the site between the last change and the packets that follow it. Return whether the process dies there."""
        summary, self._unanswered = self._unanswered, None
        return summary is not None and self._visit("changed", summary)

    def take_turn(self) -> list[Interaction]:
        """Return the visits since the last call."""
        visits, self._visits = self._visits, []
        self._changes.clear()
        self._counts.clear()
        return [
            Interaction(site=site, peer=self._peer, other_peer=self._peer, effect=RequestEffect.WRITE)
            for site in visits
        ]

    def _name_of(self, change: FileChange) -> str:
        name = without_values(change.path, is_temporary=change.is_temporary)
        if len(self._names) < _MAX_NAMES:
            self._names[name] = None
        return name if name in self._names else "*"

    def _visit(self, type_: Literal["change", "changed"], summary: str) -> bool:
        site = Site(service=self._service, type=type_, other=self._service, summary=summary)
        self._visits.append(site)
        self._counts[site] += 1
        return self._is_fatal(site, self._counts[site])
