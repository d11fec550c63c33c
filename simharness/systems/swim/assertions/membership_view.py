"""The states that observers hold for other peers, from their snapshots and the `SwimTransition` events between them.

The views are exact at the end of every instant. If a transition and a snapshot have the same time, the transition wins, because a
bundle does not keep their order. That is safe: if the transition came first, the snapshot agrees with it; if it came second, it is
newer.
"""

from typing import NamedTuple

from simharness import EvidenceRef, Payload, SnapshotView
from simharness.systems.swim.assertions.members import UNKNOWN, Cluster
from simharness.systems.swim.assertions.peer_liveness import Change, Lives


class Held(NamedTuple):
    """A state and the record that shows it."""

    state: str
    shown: EvidenceRef


class Views:
    """The states that all observers hold for `subjects`. A rebuilt peer starts without a view; a dead one has none."""

    def __init__(self, subjects: tuple[str, ...], cluster: Cluster) -> None:
        self._subjects = subjects
        self.lives = Lives(cluster)
        self._held: dict[str, dict[str, Held]] = {}
        self._snapshots: dict[str, EvidenceRef] = {}

    def alive(self, observer: str) -> bool:
        """Tell whether `observer` is up."""
        return self.lives.alive(observer)

    def complete(self, observer: str) -> bool:
        """Tell whether the whole view of `observer` is known: it is up and has given a snapshot since its last rebuild."""
        return self.alive(observer) and observer in self._snapshots

    def of(self, observer: str, subject: str) -> Held | None:
        """Return the state that `observer` holds and the record that shows it, or None if that is not known."""
        if not self.alive(observer):
            return None
        held = self._held.get(observer, {}).get(subject)
        if held is None and observer in self._snapshots:
            return Held(UNKNOWN, self._snapshots[observer])
        return held

    def on_life(self, host: str | None, event: Payload) -> tuple[str, Change] | None:
        """Follow a kill or a resurrection."""
        change = self.lives.follow(host, event)
        if change is not None and change[1] == "rebuilt":
            self._held.pop(change[0], None)
            self._snapshots.pop(change[0], None)
        return change

    def on_transition(self, at_ns: int, observer: str, event: Payload, key: int) -> None:
        """Follow a transition in the view of `observer`."""
        self._held.setdefault(observer, {})[event["peer"]] = Held(str(event.get("to")), EvidenceRef(at_ns, "", key))

    def on_snapshot(self, at_ns: int, observer: str, shown: SnapshotView, key: int) -> None:
        """Follow a snapshot of `observer`."""
        mark = self._snapshots[observer] = EvidenceRef(at_ns, observer, key)
        newer = {
            subject: held
            for subject, held in self._held.get(observer, {}).items()
            if held.shown.at_ns == at_ns and not held.shown.host
        }
        states = shown.states
        self._held[observer] = {
            subject: Held(states[subject], mark) for subject in self._subjects if subject in states
        } | newer
