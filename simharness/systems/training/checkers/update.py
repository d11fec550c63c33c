"""`train_update_matches_reference`, invariant 1: the update equals what a single process would have computed (design, 12 and 13).

The values of gradients are neither recorded nor trusted. The check takes the samples that a worker reports and computes the update
from them. A false report therefore gives a different update, and the check fails.
"""

from typing import Final, NamedTuple

from simharness import Scenario
from simharness.extension import int_field
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.record_fields import (
    Gradients,
    Place,
    contributions,
    data_of,
    digest,
    members,
    parts,
)
from simharness.systems.training.reference.ieee import decode
from simharness.systems.training.reference.update import DecodedState, Oracle, Worst

_SEVERAL: Final = 2
_OUT_OF_RANGE: Final = 500
"""Bits before the point from which on a square, with what it is multiplied by, may not fit into a float64 (ruling G15)."""


class JudgedStep(NamedTuple):
    """The result of checking one committed step, as reports show it."""

    at_ns: int
    generation: int
    view: int
    step: int
    epoch: int
    counts: tuple[int, ...]
    worst: Worst
    discriminates: bool


class _Committed(NamedTuple):
    view: int
    epoch: int
    batches: tuple[tuple[int, ...], ...] | None
    """The samples of each contribution; None if the samples of one are unknown."""
    divisors: tuple[int, ...]
    """Divisors that a wrong weighting would use: the sample count of the first step, and that of full batches."""


class TrainUpdateMatchesReferenceChecker(TrainingChecker):
    """Checks the first apply of each (generation, step) whose previous state was reported, over the union of the contributions.

    A sample that was used twice counts twice; `train_sample_accounting` reports the repetition. An apply is not checked if its
    previous state was never reported. A run does not pass if it has a step without any checked apply.
    """

    def __init__(self, scenario: Scenario, min_discriminating: int = 0) -> None:
        self._wanted = min_discriminating
        super().__init__(scenario)

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._gradients = Gradients(facts.samples)
        self._oracle = Oracle(facts.problem) if facts.checked else None
        self._states: dict[tuple[str, str], DecodedState] = {}
        self._waiting: dict[Place, _Committed] = {}
        self._planned: dict[Place, int] = {}
        """How many samples full batches of a view would have, by generation and view."""
        self._first = 0
        self._unjudged: dict[Place, bool] = {}
        self._several = self._discriminating = 0
        self._worst = Worst("weights", 0, 0, 1)
        self._diverged = ""
        self.steps: list[JudgedStep] = []
        if self._oracle is not None:
            self._keep(*self._oracle.start())

    def _on_view(self, entry: JobRecord) -> None:
        """Record how many samples a step of this view has if all batches are full."""
        sizes = self._facts.batch_sizes
        planned = sum([sizes.get(worker, 0) for worker in members(entry.event)])
        self._planned[entry.generation, int_field(entry.event, "view")] = planned

    def _on_gradient(self, entry: JobRecord) -> None:
        self._gradients.add(entry.host, entry.event, entry.mark)

    def _on_commit(self, entry: JobRecord) -> None:
        self._commits += 1
        sample_ids = [self._gradients.samples_of(each) for each in contributions(entry.event)]
        batches = tuple([ids for ids in sample_ids if ids is not None])
        whole = len(batches) == len(sample_ids) and any(batches)
        count = sum(map(len, batches))
        self._first = self._first or count
        view = int_field(entry.event, "view")
        planned = self._planned.get((entry.generation, view), 0)
        if sum(map(bool, batches)) >= _SEVERAL:
            self._several += 1
        self._waiting[entry.at] = _Committed(
            view,
            int_field(entry.event, "epoch"),
            batches if whole else None,
            tuple([other for other in (self._first, planned) if other not in (0, count)]),
        )

    def _on_apply(self, entry: JobRecord) -> None:
        weights, momentum = data_of(entry.event, "weights"), data_of(entry.event, "momentum")
        if self._oracle is None or weights is None or momentum is None:
            return
        after = self._keep(weights, momentum)
        committed = self._waiting.get(entry.before)
        if committed is None:
            return
        known = parts(entry.event, "pre")
        before = None if known is None else self._states.get((known.weights, known.momentum))
        if before is None or committed.batches is None:
            self._unjudged[entry.at] = True
            return
        del self._waiting[entry.before]
        self._unjudged.pop(entry.at, None)
        if after is None:
            self._judge_no_state(entry, (weights, momentum), self._oracle.reach(before, committed.batches))
            return
        worst, discriminates = self._oracle.judge(before, after, committed.batches, committed.divisors)
        step, counts = entry.step - 1, tuple(map(len, committed.batches))
        self.steps.append(
            JudgedStep(
                entry.mark.at_ns, entry.generation, committed.view, step, committed.epoch, counts, worst, discriminates
            )
        )
        self._discriminating += discriminates
        if worst.deviation * self._worst.tolerance > self._worst.deviation * worst.tolerance:
            self._worst = worst
        if not worst.within:
            where = f"step {step} of generation {entry.generation}, {entry.host}: {worst.vector}[{worst.coordinate}]"
            self.broken(f"{where} is {worst.shown} tolerances off", entry.mark)

    def summary(self) -> tuple[bool, str]:
        """Require a step that could have shown a wrong weighting."""
        judged = len(self.steps)
        if self._oracle is None:
            return False, "this model has no reference"
        note = f"{judged} steps judged, worst at {self._worst.shown} of the tolerance, "
        note += f"{self._discriminating} discriminating" if self._several else "single contributor"
        if self._diverged:
            return False, f"{self._diverged}; until then {note}"
        if not judged:
            return False, "no step could be judged: no apply on record shows its state"
        if self._unjudged:
            return False, f"{note}; {len(self._unjudged)} steps could not be judged"
        if self._discriminating < self._wanted:
            return False, f"{note}, {self._wanted} wanted"
        return not self._several or self._discriminating > 0, note

    def _judge_no_state(self, entry: JobRecord, vectors: tuple[bytes, bytes], reach: int) -> None:
        """Distinguish a job that left the range of float64 from one with invalid vectors (ruling G15)."""
        assert self._oracle is not None
        where = f"step {entry.step - 1}, {entry.host}: the vectors are"
        if any(len(vector) != 8 * self._oracle.length for vector in vectors):
            self.broken(f"{where} no {self._oracle.length} numbers each", entry.mark)
        elif reach < _OUT_OF_RANGE:
            self.broken(f"{where} not finite, and the exact update is far from the end of float64", entry.mark)
        else:
            self._diverged = self._diverged or f"{where} not finite: the job diverged"

    def _keep(self, weights: bytes, momentum: bytes) -> DecodedState | None:
        """Store a state under the digests of its vectors; return None if the vectors do not fit this problem."""
        name = digest(weights), digest(momentum)
        known = self._states.get(name)
        if known is not None:
            return known
        exact_weights, two = decode(weights.hex()), decode(momentum.hex())
        if exact_weights is None or two is None or self._oracle is None:
            return None
        state = DecodedState(exact_weights, two)
        if not self._oracle.fits(state):
            return None
        self._states[name] = state
        return state
