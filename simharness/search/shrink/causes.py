"""Explain a failure by experiment, for `simharness explain` and the HTML report.

`explain` answers two questions by running variants of the failing scenario:

1. Which causes are needed? A *cause* is an injected fault or a permanent *impairment* of the
   network, such as packet loss. Causes are removed as long as some seed still fails.
2. When did the failure become certain? The run is repeated up to some time, and continued from
   there with fresh random numbers. If all continuations fail, it was certain by then.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.search.shrink.passes import faults_with_ends, is_presumed, sublists, with_mutations
from simharness.search.shrink.shrinker import Shrinker
from simharness.search.shrink.signature import FailureSignature, Reproduction, first_failure
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import Termination
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.rng.streams import RedrawnRoot
from simharness.simulator.scenario.assertions import ReplayingAssertion
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered, mutation_of
from simharness.support.units import NS_PER_MS

_IMPAIRMENTS: Final = (
    *("loss_prob_ppm", "reorder_prob_ppm", "jitter_stddev_ns", "cold_dial_penalty_ns"),
    *("dial_failure_prob_ppm", "dial_timeout_ns"),
)
_CAPACITIES: Final = ("bandwidth_bps", "ingress_capacity_bps", "egress_capacity_bps_per_link")
_ENOUGH_BPS: Final = 1_000_000
"""A lower capacity of a link or relay counts as a fault."""
_SAMPLE_TIMES: Final = 6
"""Certainty is first measured at this many evenly spaced times before the failure."""
_BISECTIONS: Final = 4
"""The number of bisection steps that then refine the result."""
REDRAWN_RUNS: Final = 8
"""The number of runs with new random numbers from one time on."""
SEEDS: Final = 16
"""The number of seeds for each set of faults."""
_FEW_SEEDS: Final = (1, 4)
"""Cheap rounds with this many seeds remove most causes, before a last round uses all seeds."""

Cause = Mutation | Triggered | str
"""A fault of the scenario, or the name of an impairment."""


class Needed(NamedTuple):
    """A member of a minimal set of causes: the rest of the set does not fail without it."""

    cause: Cause
    instead: Sequence[Cause]
    """Other faults of the scenario that can take its place; empty if none can."""


class Explanation(NamedTuple):
    """Why a scenario fails."""

    failure: Reproduction
    needed: Sequence[Needed]
    """The causes that remain after removing all that could be removed. Another set may be smaller."""
    others: Sequence[Cause]
    """All other faults of the scenario."""
    is_complete: bool
    """Whether there were enough runs to remove every fault that is not needed."""
    failing: int
    """How many of `SEEDS` fail with the needed faults alone."""
    over_time: Sequence[tuple[int, int]]
    """Times, and how many of `REDRAWN_RUNS` fail if random numbers change at that time. Empty if that cannot be measured."""

    @property
    def certain_ns(self) -> int | None:
        """The earliest measured time after which all continuations fail, or None if there is none."""
        certain = None
        for at_ns, failing in reversed(self.over_time):
            if failing < REDRAWN_RUNS:
                break
            certain = at_ns
        return certain


class _Subsets:
    """Runs a scenario with subsets of its causes, and caches the result for each subset and seed.

    Once `max_runs` is spent, `can_fail` always returns False. `count` ignores that budget.
    """

    def __init__(self, scenario: Scenario, max_runs: int, fails: Callable[[Scenario], bool]) -> None:
        self._scenario = scenario
        self._fails = fails
        self._runs_left = max_runs
        self._seeds = [(scenario.seed + number) % 2**64 for number in range(SEEDS)]
        self._results: dict[tuple[frozenset[Cause], int], bool] = {}

    @property
    def is_spent(self) -> bool:
        """Whether all runs are used."""
        return self._runs_left <= 0

    def _fails_with_seed(self, causes: frozenset[Cause], seed: int) -> bool:
        if (causes, seed) not in self._results:
            self._runs_left -= 1
            self._results[causes, seed] = self._fails(replace(with_only(self._scenario, causes), seed=seed))
        return self._results[causes, seed]

    def count(self, causes: Iterable[Cause]) -> int:
        """Return how many seeds fail with these faults alone."""
        kept = frozenset(causes)
        return sum(self._fails_with_seed(kept, seed) for seed in self._seeds)

    def can_fail(self, causes: Iterable[Cause], max_seeds: int) -> bool:
        """Tell whether one of the first `max_seeds` seeds fails with these faults alone. The next call tries that seed first."""
        if self.is_spent:
            return False
        kept = frozenset(causes)
        for seed in self._seeds[:max_seeds]:
            if self._fails_with_seed(kept, seed):
                self._seeds.remove(seed)
                self._seeds.insert(0, seed)
                return True
        return False

    def smallest(self, causes: tuple[Cause, ...]) -> tuple[Cause, ...]:
        """Remove faults as long as a seed still fails."""
        for max_seeds in (*_FEW_SEEDS, SEEDS):
            smaller: tuple[Cause, ...] | None = causes
            while smaller is not None:
                causes = smaller
                smaller = next((part for part in sublists(causes) if self.can_fail(part, max_seeds)), None)
        return causes


def explain(
    scenario: Scenario, kinds: KindRegistry, max_runs: int, progress: Callable[[str], None] = lambda _: None
) -> Explanation:
    """Explain the first failure of a scenario.

    Args:
        scenario: A scenario that fails.
        kinds: The host kinds.
        max_runs: The maximum number of runs with fewer faults.
        progress: Takes a description of the next run.

    Raises:
        InputError: If nothing fails.
    """
    shrinker = Shrinker(scenario, kinds)
    failing = replace(shrinker.best.scenario, early_terminate_on_all_assertions_resolved=True)
    failure = shrinker.failure
    # Correct code would fail too without a fault that an assertion presumes.
    presumed = {entry for entry in faults_of(failing) if is_presumed(entry, failing)}

    def fails(candidate: Scenario) -> bool:
        progress(f"a run with {len(faults_of(candidate))} of {len(faults_of(failing))} mutations")
        return presumed.issubset(faults_of(candidate)) and _has_signature(
            first_failure(candidate, kinds), failure.signature
        )

    def count_failures_from(at_ns: int) -> int:
        """Return how many runs fail if they continue from `at_ns` with fresh random numbers."""
        progress(f"checking whether the failure is certain at {at_ns // NS_PER_MS} ms")
        return sum(_fails_redrawn(failing, kinds, failure.signature, at_ns, draw) for draw in range(REDRAWN_RUNS))

    subsets = _Subsets(failing, max_runs, fails)
    causes = tuple(causes_of(failing))
    smallest = subsets.smallest(causes)
    is_complete = not subsets.is_spent
    others = [cause for cause in causes if cause not in smallest]
    # Split the seeds among the possible substitutes, to limit the number of runs.
    max_seeds = max(1, SEEDS // max(1, len(others)))
    needed = []
    for cause in smallest:
        rest = [other for other in smallest if other != cause]
        substitutes = [other for other in others if subsets.can_fail((*rest, other), max_seeds)]
        needed.append(Needed(cause, substitutes))
    over_time = _measure_certainty(failure, count_failures_from)
    return Explanation(failure, needed, others, is_complete, subsets.count(smallest), over_time)


def _measure_certainty(failure: Reproduction, count_failures_from: Callable[[int], int]) -> list[tuple[int, int]]:
    """Compute `Explanation.over_time`, with extra samples where the failure becomes certain."""
    if isinstance(failure.assertion, ReplayingAssertion):
        # This assertion judges a separate run, which the fresh random numbers would not reach.
        return []
    times = [failure.at_ns * index // _SAMPLE_TIMES for index in range(_SAMPLE_TIMES)]
    failures = {at_ns: count_failures_from(at_ns) for at_ns in times}
    for _ in range(_BISECTIONS):
        uncertain_ns = max((at_ns for at_ns, count in failures.items() if count < REDRAWN_RUNS), default=None)
        if uncertain_ns is None:
            break
        certain_ns = min((at_ns for at_ns in failures if at_ns > uncertain_ns), default=failure.at_ns)
        middle_ns = (uncertain_ns + certain_ns) // 2
        failures[middle_ns] = count_failures_from(middle_ns)
    return sorted(failures.items())


def _fails_redrawn(scenario: Scenario, kinds: KindRegistry, signature: FailureSignature, at_ns: int, draw: int) -> bool:
    """Return whether the failure recurs if the run switches to random sequence `draw` at `at_ns`."""
    root = RedrawnRoot(scenario.seed)

    def drive(engine: Engine) -> Termination:
        engine.run_until(at_ns)
        root.redraw(draw)
        return engine.run()

    return _has_signature(first_failure(scenario, kinds, root=root, drive=drive), signature)


def _has_signature(failure: Reproduction | None, signature: FailureSignature) -> bool:
    return failure is not None and failure.signature == signature


def causes_of(scenario: Scenario) -> Iterator[Cause]:
    """Yield the faults of a scenario, and the names of the impairments of its links."""
    yield from (entry for entry in faults_of(scenario) if is_cause(entry, scenario))
    yield from (name for name in (*_IMPAIRMENTS, *_CAPACITIES) if _without_impairment(scenario, name) != scenario)


def is_cause(entry: Mutation | Triggered, scenario: Scenario) -> bool:
    """Tell whether a mutation is a fault, rather than a command or the end of a fault."""
    return not (mutation_of(entry).is_command or mutation_of(entry).is_end(scenario))


def with_only(scenario: Scenario, causes: frozenset[Cause]) -> Scenario:
    """Return the scenario with these faults and their ends. Commands stay, and so do the ends of other faults."""
    for name in (*_IMPAIRMENTS, *_CAPACITIES):
        if name not in causes:
            scenario = _without_impairment(scenario, name)
    injected = faults_of(scenario)
    kept = {index for fault in faults_with_ends(scenario) if injected[fault[0]] in causes for index in fault}
    kept |= {index for index, entry in enumerate(injected) if not is_cause(entry, scenario)}
    return with_mutations(scenario, [injected[index] for index in sorted(kept)])


def _without_impairment(scenario: Scenario, name: str) -> Scenario:
    """Return the scenario without one impairment on all links and relays."""

    def without(item: Any) -> Any:
        value = getattr(item, name, None)
        if value is None:
            return item
        healthy_value = max(value, _ENOUGH_BPS) if name in _CAPACITIES else 0
        return replace(item, **{name: healthy_value})

    return replace(
        scenario,
        default_link=without(scenario.default_link),
        relays=tuple(without(relay) for relay in scenario.relays),
        meshes=tuple(replace(mesh, overrides=without(mesh.overrides)) for mesh in scenario.meshes),
        links=tuple(replace(link, overrides=without(link.overrides)) for link in scenario.links),
    )
