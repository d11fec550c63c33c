"""The checker of `train_update_matches_reference`: each step computes what a single process would.

Gradient values are neither recorded nor trusted. For each committed step, the checker takes the previous
state and the sample ids that the workers reported. `Oracle` recomputes the update from those, and the
state that a replica recorded must match it within a rounding tolerance.

A step discriminates if a known wrong weighting, such as a mean of means, would have given a detectably
different result. If several workers contributed but no step discriminates, the run is Inconclusive.

`TrainingChecker` passes each `TrainCommit` record to `_on_commit`, and so on, in trace order. For step n,
the workers' gradients come first, then the commit, and then each replica's apply, which reports state
n + 1. A *place* is (generation, number), where the generation counts rollbacks. An apply's
`producing_step` is the place of its commit. `fail` keeps the first violation and returns normally.
"""

from typing import Final, NamedTuple

from simharness import Scenario
from simharness.extension import int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Gradients,
    Place,
    digest,
    read_contributions,
    read_digests,
    read_hex,
    read_members,
)
from simharness.systems.training.reference.ieee import decode
from simharness.systems.training.reference.update import DecodedState, Oracle, Worst

_FLOAT_BYTES: Final = 8
_OVERFLOW_BITS: Final = 500
"""From a magnitude of 2**500 on, a square times its factors may overflow float64 even in correct code."""


class JudgedStep(NamedTuple):
    """The result of checking one committed step, as reports show it."""

    at_ns: int
    generation: int
    view: int
    step: int
    epoch: int
    counts: tuple[int, ...]
    """The number of samples in each contribution."""
    worst: Worst
    """The coordinate with the largest error relative to its tolerance."""
    discriminates: bool


class _Committed(NamedTuple):
    view: int
    epoch: int
    batches: tuple[tuple[int, ...], ...] | None
    """The sample ids of each contribution, or None if some are unknown or the step has no samples."""
    wrong_divisors: tuple[int, ...]
    """Divisors that a wrong weighting would use: the sample count of the first step, and that of full batches."""


class TrainUpdateMatchesReferenceChecker(TrainingChecker):
    """Checks each committed step once, at the first apply whose previous state is on record.

    `train_replicas_identical` covers the other replicas. A sample that was used twice counts twice here,
    because other checkers report the repeat. A step that was applied but could not be checked makes the
    run Inconclusive.

    A step waits in `_pending_commits` until an apply can be checked, and its result then goes to `steps`.
    An apply that cannot be checked adds its state to `_unjudged`, until another replica's apply succeeds.
    """

    next_step = "Use a model with a reference, uneven shards or batch sizes, and a learning rate that converges"

    def __init__(self, scenario: Scenario, min_discriminating: int = 0) -> None:
        self._min_discriminating = min_discriminating
        super().__init__(scenario)

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._gradients = Gradients(facts.samples)
        self._oracle = Oracle(facts.problem) if facts.checked else None
        self._states: dict[tuple[str, str], DecodedState] = {}
        """Every valid recorded state, by the digests of its weights and momentum."""
        self._pending_commits: dict[Place, _Committed] = {}
        """Committed steps that have not been checked yet."""
        self._full_step_samples: dict[tuple[int, int], int] = {}
        """How many samples full batches of a view would have, by generation and view."""
        self._first_step_samples = 0
        self._unjudged: set[Place] = set()
        """States that were applied, but whose samples or previous state are unknown."""
        self._had_several_contributors = False
        self._discriminating = 0
        self._worst = Worst(vector="weights", coordinate=0, deviation=0, tolerance=1)
        self._divergence_note: str | None = None
        self.steps: list[JudgedStep] = []
        if self._oracle is not None:
            self._store_state(*self._oracle.start())

    def _on_view(self, record: JobRecord) -> None:
        """Record how many samples a step of this view has if all batches are full."""
        sizes = self._facts.batch_sizes
        planned = sum([sizes.get(worker, 0) for worker in read_members(record.event)])
        self._full_step_samples[record.generation, int_field(record.event, "view")] = planned

    def _on_gradient(self, record: JobRecord) -> None:
        self._gradients.add(record.host, record.event, record.evidence)

    def _on_commit(self, record: JobRecord) -> None:
        self._commits += 1
        sample_ids = [self._gradients.samples_of(contribution) for contribution in read_contributions(record.event)]
        batches = tuple([ids for ids in sample_ids if ids is not None])
        is_checkable = len(batches) == len(sample_ids) and any(batches)
        count = sum(map(len, batches))
        if self._first_step_samples == 0:
            self._first_step_samples = count
        view = int_field(record.event, "view")
        planned = self._full_step_samples.get((record.generation, view), 0)
        contributors = sum(1 for batch in batches if batch)
        if contributors > 1:
            self._had_several_contributors = True
        wrong_divisors = [divisor for divisor in (self._first_step_samples, planned) if divisor not in (0, count)]
        self._pending_commits[record.place] = _Committed(
            view=view,
            epoch=int_field(record.event, "epoch"),
            batches=batches if is_checkable else None,
            wrong_divisors=tuple(wrong_divisors),
        )

    def _on_apply(self, record: JobRecord) -> None:
        weights = read_hex(record.event, "weights")
        momentum = read_hex(record.event, "momentum")
        if self._oracle is None or weights is None or momentum is None:
            return
        after = self._store_state(weights, momentum)
        committed = self._pending_commits.get(record.producing_step)
        if committed is None:
            return
        pre_digests = read_digests(record.event, "pre")
        before = None if pre_digests is None else self._states.get((pre_digests.weights, pre_digests.momentum))
        if before is None or committed.batches is None:
            self._unjudged.add(record.place)
            return
        del self._pending_commits[record.producing_step]
        self._unjudged.discard(record.place)
        if after is None:
            magnitude_bits = self._oracle.reach(before, committed.batches)
            self._judge_invalid_vectors(record, (weights, momentum), magnitude_bits)
            return
        worst, discriminates = self._oracle.judge(before, after, committed.batches, committed.wrong_divisors)
        judged = JudgedStep(
            at_ns=record.evidence.at_ns,
            generation=record.generation,
            view=committed.view,
            step=record.step - 1,
            epoch=committed.epoch,
            counts=tuple(map(len, committed.batches)),
            worst=worst,
            discriminates=discriminates,
        )
        self._add_result(record, judged)

    def _add_result(self, record: JobRecord, judged: JudgedStep) -> None:
        """Update the totals, and fail if the step is out of tolerance."""
        step = judged.step
        worst = judged.worst
        self.steps.append(judged)
        if judged.discriminates:
            self._discriminating += 1
        # Compare the ratios deviation / tolerance without dividing.
        if worst.deviation * self._worst.tolerance > self._worst.deviation * worst.tolerance:
            self._worst = worst
        if not worst.within:
            where = f"step {step} of generation {record.generation}, {record.host}: {worst.vector}[{worst.coordinate}]"
            self.fail(f"{where} is {worst.shown} tolerances off", record.evidence)

    @property
    def judged_all_steps(self) -> bool:
        """Whether steps were applied, and each was compared with the reference."""
        return bool(self.steps) and not self._unjudged and not self._divergence_note

    def summary(self) -> tuple[bool, str]:
        """Require a step that could have shown a wrong weighting."""
        judged = len(self.steps)
        if self._oracle is None:
            return False, "this model has no reference"
        note = f"{judged} steps judged, worst at {self._worst.shown} of the tolerance, "
        note += f"{self._discriminating} discriminating" if self._had_several_contributors else "single contributor"
        if self._divergence_note:
            return False, f"{self._divergence_note}; until then {note}"
        if not judged:
            return False, "no step could be judged: no apply on record shows its state"
        if self._unjudged:
            return False, f"{note}; {len(self._unjudged)} steps could not be judged"
        if self._discriminating < self._min_discriminating:
            return False, f"{note}, {self._min_discriminating} wanted"
        return not self._had_several_contributors or self._discriminating > 0, note

    def _judge_invalid_vectors(self, record: JobRecord, vectors: tuple[bytes, bytes], magnitude_bits: int) -> None:
        """Fail for malformed or non-finite vectors, unless the training really diverged.

        `magnitude_bits` is the bit length of the largest value before or after the exact update.
        """
        assert self._oracle is not None
        where = f"step {record.step - 1}, {record.host}: the vectors are"
        if any(len(vector) != _FLOAT_BYTES * self._oracle.length for vector in vectors):
            self.fail(f"{where} no {self._oracle.length} numbers each", record.evidence)
        elif magnitude_bits < _OVERFLOW_BITS:
            self.fail(f"{where} not finite, and the exact update is far from the end of float64", record.evidence)
        elif self._divergence_note is None:
            self._divergence_note = f"{where} not finite: the job diverged"

    def _store_state(self, weights: bytes, momentum: bytes) -> DecodedState | None:
        """Decode and store a state. Return None if its vectors are not finite or have the wrong length."""
        key = digest(weights), digest(momentum)
        if key in self._states:
            return self._states[key]
        exact_weights = decode(weights.hex())
        exact_momentum = decode(momentum.hex())
        if exact_weights is None or exact_momentum is None or self._oracle is None:
            return None
        state = DecodedState(exact_weights, exact_momentum)
        if not self._oracle.fits(state):
            return None
        self._states[key] = state
        return state
