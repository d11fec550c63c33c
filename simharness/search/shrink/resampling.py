"""Shrinker passes that generate a scenario again, from different random choices or with other times.

Hypothesis builds a scenario from a sequence of primitive *choices*. We cannot tell which choice
sets the seed or the number of peers, so these passes change choices blindly and inspect the result.
`Origin.redrawn` reruns the test's strategy, and transfers the faults to the new scenario. It yields
nothing for choices that the strategy rejects, so any value is safe to try.

Each pass takes the best candidate so far, and runs nothing. The random streams have fixed seeds,
so shrinking stays reproducible. A scenario file has no choices, and gets no candidates here.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from simharness.search.shrink import passes
from simharness.search.shrink.origin import Candidate, Choices
from simharness.search.shrink.plan_steps import PlanStep
from simharness.search.shrink.size import measure
from simharness.simulator.rng.streams import Stream

FEW_FAULTS: Final = 2
"""`resampled` and fixing the times of faults are only tried with more removable faults than this."""
_MAX_TRIES_FOR_FAULTS: Final = 1_000
_MAX_TRIES_FOR_PEERS: Final = 100
_MAX_TRIES_FOR_TIMES: Final = 16
_MAX_SIZE_CHOICES: Final = 32
"""How many leading choices may hold the peer count. Strategies draw it before what depends on it."""
_SMALL_CHOICES: Final = range(8)
_CHOICE_VALUES: Final = 64
"""Our strategies choose among at most this many values. A strategy replaces a choice that is too high by its simplest one."""


def with_fewer_peers(best: Candidate) -> list[Candidate]:
    """Draw again with one other choice, and return the candidates with fewer peers, the fewest first."""
    scenario, origin = best
    candidates: list[Candidate] = []
    for index, choice in enumerate(origin.choices[:_MAX_SIZE_CHOICES]):
        for alternative in _alternatives_to(choice):
            redrawn = origin.redrawn(scenario, _replace_choice(origin.choices, index, alternative))
            candidates += [candidate for candidate in redrawn if len(candidate.scenario.peers) < len(scenario.peers)]
    return sorted(candidates, key=measure)


def resampled(best: Candidate) -> Iterator[Candidate]:
    """Yield random subsets of the faults, combined with other choices such as another seed.

    Removing an irrelevant fault shifts the hosts' random numbers, so the failure may disappear
    by chance. Another seed can bring it back.
    """
    scenario, origin = best
    random = Stream(b"shrink")
    if origin.choices and len(passes.removable(scenario)) > FEW_FAULTS:
        for _ in range(_MAX_TRIES_FOR_FAULTS):
            yield from origin.redrawn(passes.random_part(scenario, random), _vary_choices(origin.choices, random))


def with_last_steps_at_random_times(best: Candidate, steps: Sequence[PlanStep]) -> Iterator[Candidate]:
    """Yield the last steps of the plan alone, at random times.

    A failure often depends on what the workload is doing when a fault strikes. Unlike other choices,
    another time works with a shared start too, whose seeds do not depend on them.
    """
    scenario, origin = best
    random = Stream(b"shrink plan")
    for _ in range(_MAX_TRIES_FOR_TIMES):
        for moved in origin.with_last_steps_moved(scenario, steps, random):
            yield Candidate(moved, origin)


def resampled_with_fewer_peers(best: Candidate) -> Iterator[Candidate]:
    """Yield scenarios with fewer peers and other choices. Fewer peers record fewer events, so faults follow earlier ones."""
    smaller = with_fewer_peers(best)
    random = Stream(b"shrink peers")
    if not smaller:
        return
    for _ in range(_MAX_TRIES_FOR_PEERS):
        scenario, origin = smaller[random.below(len(smaller))]
        earlier = {nth: 1 + random.below(nth) for nth in passes.event_numbers(scenario)}
        choices = _vary_choices(origin.choices, random)
        for candidate in origin.redrawn(passes.renumber_triggers(scenario, earlier), choices):
            if len(candidate.scenario.peers) < len(best.scenario.peers):
                yield candidate


def _replace_choice(choices: Choices, index: int, value: object) -> Choices:
    return (*choices[:index], value, *choices[index + 1 :])


def _alternatives_to(choice: Any) -> Iterable[object]:
    """Return the values to try in place of a choice that may determine the number of peers."""
    if type(choice) is int:
        return dict.fromkeys((*_SMALL_CHOICES, choice - 1))
    return [type(choice)()]  # the type's simplest value, such as False


def _vary_choices(choices: Choices, random: Stream) -> Choices:
    """Replace one to three choices. One alone often gives a scenario that was tried before, because it has few values."""
    for _ in range(1 + random.below(3)):
        choices = _replace_choice(choices, random.below(len(choices)), random.below(_CHOICE_VALUES))
    return choices
