"""The checker of `train_provenance`: a committed step contains no stale or foreign gradients.

The coordinator (the hub) lists the contributions of each step that it commits. This checker traces each
contribution back to the worker's record of the gradient, and to the engine's record of its delivery.

A view is the hub's numbered list of member processes, an incarnation is a worker's start count, and the
generation counts rollbacks. A base is the digest of the state from which a step starts.
"""

import struct
from typing import Final

from simharness.extension import EvidenceRef, Subscription, int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    GradientId,
    Gradients,
    RecordedContribution,
    read_contributions,
    read_digests,
    read_hex,
    read_members,
    read_string,
)

_HEADER: Final = struct.Struct("<IIIIHH")
"""The header of a training message: generation, view, step, incarnation, sender, flags."""

_Arrival = tuple[str, int, int, int, int]
"""Worker, generation, view, step, incarnation."""


class TrainProvenanceChecker(TrainingChecker):
    """Checks that each commit is made in the newest view, and that each of its contributions is valid.

    A contribution is valid if:

    - it names exactly one recorded gradient;
    - that gradient was computed for the commit's generation, view, step and base;
    - the worker's incarnation is a member of the view;
    - the hub has received the worker's READY (ring) or PUSH (parameter server) for this step.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._gradients = Gradients(facts.samples)
        self._reused_ids: dict[GradientId, EvidenceRef] = {}
        """Gradient ids that were used twice, each with its earlier record."""
        self._view: tuple[int, int] | None = None
        """The generation and number of the newest view."""
        self._members: dict[str, int] = {}
        """The incarnation of each member of that view."""
        self._recent_arrivals: dict[_Arrival, EvidenceRef] = {}
        """Deliveries to the hub since the last commit."""
        self._older_arrivals: dict[_Arrival, EvidenceRef] = {}
        """Deliveries between the last two commits."""
        self._tag = "READY" if facts.ring else "PUSH"
        self._worker_indices = {worker: index for index, worker in enumerate(facts.workers)}
        self._arrival_count = self._contribution_count = 0
        self._worker_states: dict[tuple[str, int], tuple[int, int, str]] = {}
        """By worker and incarnation: the generation, step and digest of its last reported state."""

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Narrow the subscription to deliveries, most of which are of irrelevant message types."""
        subscriptions = []
        for subscription in super().subscriptions():
            if subscription.kind == "Delivered":
                subscriptions.append(subscription._replace(field="type_tag", value=self._tag))
            else:
                subscriptions.append(subscription)
        return tuple(subscriptions)

    def _on_view(self, record: JobRecord) -> None:
        self._view = record.generation, int_field(record.event, "view")
        self._members = read_members(record.event)

    def _on_gradient(self, record: JobRecord) -> None:
        """Store a gradient. A reused id is a violation only if a commit refers to it."""
        former = self._gradients.add(record.host, record.event, record.evidence)
        if former is not None:
            gradient_id = record.host, int_field(record.event, "incarnation"), int_field(record.event, "seq")
            self._reused_ids[gradient_id] = former.evidence

    def _on_apply(self, record: JobRecord) -> None:
        self._remember_state(record, "post")

    def _on_install(self, record: JobRecord) -> None:
        self._remember_state(record, "digests")

    def _remember_state(self, record: JobRecord, field: str) -> None:
        digests = read_digests(record.event, field)
        if digests is not None:
            self._worker_states[record.host, int_field(record.event, "incarnation")] = (*record.place, digests.whole)

    def _on_delivered(self, record: JobRecord) -> None:
        if record.host != self._facts.hub:
            return
        sender = read_string(record.event, "from")
        data = read_hex(record.event, "head")
        if data is None or len(data) != _HEADER.size:
            return
        generation, view, step, incarnation, index, _ = _HEADER.unpack(data)
        if self._worker_indices.get(sender) == index:
            self._arrival_count += 1
            self._recent_arrivals[sender, generation, view, step, incarnation] = record.evidence

    def _on_commit(self, record: JobRecord) -> None:
        self._commits += 1
        generation = record.generation
        step = record.step
        view = int_field(record.event, "view")
        if (generation, view) != self._view:
            note = f"step {step} is committed in view {view} of generation {generation}, not in the newest"
            self.fail(note, record.evidence)
        for contribution in read_contributions(record.event):
            self._contribution_count += 1
            self._check_contribution(
                contribution, (generation, view, step), read_string(record.event, "base"), record.evidence
            )
        # Deliveries from before the previous commit belong to decided steps. Drop them to bound memory.
        self._older_arrivals = self._recent_arrivals
        self._recent_arrivals = {}

    def summary(self) -> tuple[bool, str]:
        """Summarise what was seen."""
        return (
            True,
            f"{self._contribution_count} contributions, {self._arrival_count} messages of {self._tag} delivered",
        )

    def _check_contribution(
        self, contribution: RecordedContribution, attempt: tuple[int, int, int], base: str, evidence: EvidenceRef
    ) -> None:
        generation, _, step = attempt
        subject = (
            f"step {step}, {contribution.worker} (incarnation {contribution.incarnation}, gradient {contribution.seq})"
        )
        gradient = self._gradients.find(contribution)
        earlier_use = self._reused_ids.get(contribution.gradient_id)
        arrival = contribution.worker, *attempt, contribution.incarnation
        worker_state = self._worker_states.get((contribution.worker, contribution.incarnation))
        if gradient is None:
            self.fail(f"{subject}: no such gradient", evidence)
        elif earlier_use is not None:
            self.fail(f"{subject}: two gradients of that name", earlier_use, gradient.evidence, evidence)
        elif gradient.attempt != attempt:
            self.fail(
                f"{subject}: computed for generation, view, step {gradient.attempt}, used for {attempt}",
                gradient.evidence,
                evidence,
            )
        elif gradient.base != base and worker_state != (generation, step, gradient.base):
            # The worker's own state of this step is accepted too. If that differs from the commit's
            # base, the replicas have diverged, which `train_replicas_identical` reports.
            self.fail(f"{subject}: computed on another state", gradient.evidence, evidence)
        elif self._members.get(contribution.worker) != contribution.incarnation:
            self.fail(f"{subject}: not a member of the view", evidence)
        elif arrival not in self._recent_arrivals and arrival not in self._older_arrivals:
            self.fail(f"{subject}: no {self._tag} of it had reached the hub", evidence)
