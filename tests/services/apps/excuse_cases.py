"""Test functions for `pollers.py`, in both runtimes, and for errors that a test retries."""

import time
from types import SimpleNamespace

import simharness as sim
from tests.services.apps import pollers

POLLERS = [name for name in vars(pollers) if name.startswith(("loses", "survives"))]

for name in POLLERS:
    for runtime in ("program", "executable"):

        def pause(world):
            world.pause("api", 0.1)
            time.sleep(1.5)

        api = sim.service(f"python -m {pollers.__name__} {name}", ready="ready", executable=runtime == "executable")
        globals()[f"{name}_{runtime}"] = sim.test(sim.system(api=api))(pause)


class DownError(Exception):
    pass


def attempt(outcomes):
    if isinstance(outcome := outcomes.pop(0), Exception):
        raise outcome
    return outcome


@sim.test(sim.system(test={"faults": False}))
def retries(world):
    world.retry(attempt, [DownError(), None])


@sim.test(sim.system(test={"faults": False, "outage_errors": [f"{__name__}.DownError"]}))
def retries_a_declared_class(world):
    world.retry(attempt, [DownError(), None])


@sim.test(sim.system(test={"faults": False, "tolerate": ["RuntimeError"]}))
def retries_and_tolerates(world):
    world.retry(attempt, [RuntimeError(), ConnectionError(), SimpleNamespace(status=503), None])
    outcomes = [KeyError(), AssertionError(), True]
    world.eventually(lambda: attempt(outcomes))
