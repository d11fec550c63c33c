"""The assertions that a scenario can declare about a training job: six invariants, and progress.

These classes only hold parameters. The logic is in `checkers/`, which is imported when a run needs
it, because those modules are too slow to load for `simharness check`.

A contribution is one worker's gradient in a step, and the hub is the coordinator that commits steps.
Each rollback begins a new generation. The lineage is the chain of steps that no rollback has undone.
"""
# ruff: noqa: PLC0415  # see the docstring

from typing import Final

from simharness import Scenario
from simharness.extension import Assertion, Checker, SafetyAssertion


class TrainUpdateMatchesReference(SafetyAssertion, frozen=True, kw_only=True, tag="train_update_matches_reference"):
    """Invariant 1: every committed step equals the update that a single process computes from the same samples, within tolerance.

    Inconclusive if the steps could not reveal a known wrong weighting, or fewer than `min_discriminating` steps could.
    """

    min_discriminating: int | None = None

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.update import TrainUpdateMatchesReferenceChecker

        return TrainUpdateMatchesReferenceChecker(scenario, self.min_discriminating or 0)


class TrainReplicasIdentical(SafetyAssertion, frozen=True, kw_only=True, tag="train_replicas_identical"):
    """Invariant 2: all states reported for one generation and step are the same, byte for byte."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.replicas import TrainReplicasIdenticalChecker

        return TrainReplicasIdenticalChecker(scenario)


class TrainSampleAccounting(SafetyAssertion, frozen=True, kw_only=True, tag="train_sample_accounting"):
    """Invariant 3: in each epoch of the lineage every sample of the participating workers contributes exactly once."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.samples import TrainSampleAccountingChecker

        return TrainSampleAccountingChecker(scenario)


class TrainStepOrder(SafetyAssertion, frozen=True, kw_only=True, tag="train_step_order"):
    """Invariant 4: steps are committed and applied in order, one at a time, and no step is rolled back without need."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.step_order import TrainStepOrderChecker

        return TrainStepOrderChecker(scenario)


class TrainWeights(SafetyAssertion, frozen=True, kw_only=True, tag="train_weights"):
    """Invariant 5: the weight of a contribution matches its number of samples, and the weights of a step add up to one."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.samples import TrainWeightsChecker

        return TrainWeightsChecker(scenario)


class TrainProvenance(SafetyAssertion, frozen=True, kw_only=True, tag="train_provenance"):
    """Invariant 6: each contribution to a committed step was computed for that step by a member, and had reached the hub."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.provenance import TrainProvenanceChecker

        return TrainProvenanceChecker(scenario)


class TrainProgress(SafetyAssertion, frozen=True, kw_only=True, tag="train_progress"):
    """At least `min_steps` steps are committed in (after, after + within], unless the job is complete."""

    after_ns: int
    within_ns: int
    min_steps: int

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        from simharness.systems.training.checkers.step_order import TrainProgressChecker

        return TrainProgressChecker(scenario, self.after_ns, self.within_ns, self.min_steps)


TRAINING_INVARIANTS: Final[tuple[type[Assertion], ...]] = (
    TrainUpdateMatchesReference,
    TrainReplicasIdentical,
    TrainSampleAccounting,
    TrainStepOrder,
    TrainWeights,
    TrainProvenance,
)
"""The six invariants of data-parallel training, in their order."""
