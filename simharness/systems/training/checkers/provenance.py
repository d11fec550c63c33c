"""`train_provenance`, invariant 6: each contribution comes from a live member and was computed for this step (training design, 13).

Work of a dead, disconnected, evicted or stale worker violates one of these rules. The delivery rule uses the engine's records, not
a host's own report.
"""

import struct
from typing import Final

from simharness.extension import EvidenceRef, Subscription, int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Gradients,
    RecordedContribution,
    contributions,
    data_of,
    members,
    parts,
    word,
)

_HEAD: Final = struct.Struct("<IIIIHH")
"""The header of a training message: generation, view, step, incarnation, sender, flags."""

_Arrival = tuple[str, int, int, int, int]
"""Worker, generation, view, step, incarnation."""


class TrainProvenanceChecker(TrainingChecker):
    """Each contribution resolves to one gradient of that incarnation, computed for the commit's generation, view, step and base.

    The worker's incarnation must be in the view, and the view must be the newest. Before the commit, the hub must have received a
    message from the worker about this step: READY in a ring, PUSH with a server. A base that equals the worker's own reported state
    of that step is accepted here. `train_replicas_identical` checks whether replicas differ.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._gradients = Gradients(facts.samples)
        self._ambiguous: dict[tuple[str, int, int], EvidenceRef] = {}
        self._view: tuple[int, int] = (-1, -1)
        self._members: dict[str, int] = {}
        self._recent: dict[_Arrival, EvidenceRef] = {}
        self._older: dict[_Arrival, EvidenceRef] = {}
        self._tag = "READY" if facts.ring else "PUSH"
        self._senders = {worker: index for index, worker in enumerate(facts.workers)}
        self._arrived = self._contributions = 0
        self._held: dict[tuple[str, int], tuple[int, int, str]] = {}
        """By process: generation, step and digest of the last state that it reported."""

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Want deliveries of the one tag that matters only: most deliveries have other tags."""
        inherited = super().subscriptions()
        return tuple(
            [
                subscription._replace(field="type_tag", value=self._tag)
                if subscription.kind == "Delivered"
                else subscription
                for subscription in inherited
            ]
        )

    def _on_view(self, entry: JobRecord) -> None:
        self._view = entry.generation, int_field(entry.event, "view")
        self._members = members(entry.event)

    def _on_gradient(self, entry: JobRecord) -> None:
        """Record a gradient, and report a sequence number that is used twice."""
        former = self._gradients.add(entry.host, entry.event, entry.mark)
        if former is not None:
            name = entry.host, int_field(entry.event, "incarnation"), int_field(entry.event, "seq")
            self._ambiguous[name] = former.mark

    def _on_apply(self, entry: JobRecord) -> None:
        self._hold(entry, "post")

    def _on_install(self, entry: JobRecord) -> None:
        self._hold(entry, "digests")

    def _hold(self, entry: JobRecord, field: str) -> None:
        digests = parts(entry.event, field)
        if digests is not None:
            self._held[entry.host, int_field(entry.event, "incarnation")] = (*entry.at, digests.whole)

    def _on_delivered(self, entry: JobRecord) -> None:
        if entry.host != self._facts.hub:
            return
        sender, data = word(entry.event, "from"), data_of(entry.event, "head")
        if data is None or len(data) != _HEAD.size:
            return
        generation, view, step, incarnation, index, _ = _HEAD.unpack(data)
        if self._senders.get(sender) == index:
            self._arrived += 1
            self._recent[sender, generation, view, step, incarnation] = entry.mark

    def _on_commit(self, entry: JobRecord) -> None:
        self._commits += 1
        generation, step, view = entry.generation, entry.step, int_field(entry.event, "view")
        if (generation, view) != self._view:
            note = f"step {step} is committed in view {view} of generation {generation}, not in the newest"
            self.broken(note, entry.mark)
        for each in contributions(entry.event):
            self._contributions += 1
            self._judge(each, (generation, view, step), word(entry.event, "base"), entry.mark)
        # Messages that arrived before the previous commit belong to a step that is already decided. Dropping them bounds the
        # memory.
        self._older, self._recent = self._recent, {}

    def summary(self) -> tuple[bool, str]:
        """Summarise what was seen."""
        return True, f"{self._contributions} contributions, {self._arrived} messages of {self._tag} delivered"

    def _judge(self, each: RecordedContribution, at: tuple[int, int, int], base: str, mark: EvidenceRef) -> None:
        who = f"step {at[2]}, {each.worker} (incarnation {each.incarnation}, gradient {each.seq})"
        gradient = self._gradients.of(each)
        again = self._ambiguous.get(each.name)
        arrival = each.worker, *at, each.incarnation
        if gradient is None:
            self.broken(f"{who}: no such gradient", mark)
        elif again is not None:
            self.broken(f"{who}: two gradients of that name", again, gradient.mark, mark)
        elif gradient.at != at:
            self.broken(f"{who}: computed for generation, view, step {gradient.at}, used for {at}", gradient.mark, mark)
        elif gradient.base != base and self._held.get(each.name[:2]) != (at[0], at[2], gradient.base):
            self.broken(f"{who}: computed on another state", gradient.mark, mark)
        elif self._members.get(each.worker) != each.incarnation:
            self.broken(f"{who}: not a member of the view", mark)
        elif arrival not in self._recent and arrival not in self._older:
            self.broken(f"{who}: no {self._tag} of it had reached the hub", mark)
