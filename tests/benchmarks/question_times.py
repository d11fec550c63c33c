"""Prints how long after it was due the supervisor asks each question.

`python -m tests.benchmarks.question_times 2000` runs the main phase of 2,000 seeds. Supervisors crash, and the scheduler forgets
objects.
"""

# ruff: noqa: T201  # a command that prints

import sys
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from typing import Final

from simharness.systems.supervisor.config import SECOND
from simharness.systems.supervisor.world.operator_questions import Asked
from simharness.systems.supervisor.world.params import SHAPES, draw
from simharness.systems.supervisor.world.schedule_source import Draws
from simharness.systems.supervisor.world.world import World

_FAULTS: Final = ("sup_crash", "object_purged")


def run(seed: int) -> tuple[bool, list[Asked], dict[str, int]]:
    """Run one seed; return whether a supervisor crashed, the questions, and the most Finds while each kind was due."""
    draws, shape = Draws.of_seed(seed), SHAPES[seed % 2]
    kinds = draw(draws, shape).kinds
    world = World(draws, draw(draws, shape, {"kinds": tuple(dict.fromkeys((*kinds, *_FAULTS)))}))
    while not world.quiet and not world.done:
        world.step()
    return "crash" in world.coverage, world.state.questions.asked, world.state.questions.most_rounds


def main(seeds: int) -> None:
    """Print how many runs had a crash, and one row for each question."""
    asked = defaultdict[str, list[int]](list)
    most = defaultdict[str, int](int)
    crashed = 0
    with ProcessPoolExecutor() as pool:
        for crash, questions, rounds in pool.map(run, range(seeds), chunksize=20):
            crashed += crash
            for question in questions:
                asked[question.kind].append(question.at_ns - question.due_ns)
            for kind, count in rounds.items():
                most[kind] = max(most[kind], count)
    print(f"{crashed} of {seeds} runs had a crash")
    for kind, late_ns in sorted(asked.items(), key=lambda item: -len(item[1])):
        late = sorted(late_ns)
        shown = (late[0], late[len(late) // 2], late[len(late) * 9 // 10], late[-1])
        print(f"| `{kind}` | {len(late)} | {' | '.join(f'{each / SECOND:.3g}' for each in shown)} | {most[kind]} |")


if __name__ == "__main__":
    main(int(sys.argv[1]))
