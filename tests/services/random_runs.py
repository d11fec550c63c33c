"""Single runs of a service test with random faults, for tests that inspect runs and need no search."""

from collections.abc import Iterator
from itertools import count

from simharness.services.faults.planned_example import PlannedExample
from simharness.services.runtime import NeedsExecutablesError
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run

_MAX_ATTEMPTS = 100


def random_runs(test) -> Iterator[Run]:
    """Yield a run for each seed from 0 on. Rejected runs are left out."""
    searchable = test.searchable()
    for seed in count():
        try:
            run = _first_judged_run(searchable, seed)
        except NeedsExecutablesError as error:
            searchable = searchable.restarted(error.reason)
            run = _first_judged_run(searchable, seed)
        yield run


def _first_judged_run(searchable, seed: int) -> Run:
    for attempt in range(_MAX_ATTEMPTS):
        attempt_seed = f"{seed} {attempt}"
        job = searchable.draw(PlannedExample(own_seed=attempt_seed, draw_seed=attempt_seed, has_random_faults=True))
        finished = searchable.read(job, job(KINDS))
        if not finished.findings.is_rejected:
            return finished.example.run
    raise AssertionError(f"{searchable.name} rejects every example")
