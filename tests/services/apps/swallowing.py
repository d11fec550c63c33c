"""Test functions that try to hide a violation, and some that use a failed checker correctly."""

import threading
from contextlib import suppress

from hypothesis import assume

import simharness as sim

SYSTEM = sim.system(test={"faults": False})
TOLERANT = sim.system(test={"faults": False, "tolerate": ["Exception", "AssertionError"]})


def judge(*found):
    return sim.total_queue([1], found)


def verify(*found):
    assert judge(*found)


@sim.test(SYSTEM)
def fails_in_try():
    try:
        assert judge().outcome != "Fail"
    except Exception as error:  # noqa: BLE001  # the mistake under test
        print(error)  # noqa: T201


@sim.test(SYSTEM)
def fails_in_another_thread(world):
    with suppress(Exception):
        world.concurrently(verify, [(1,), ()])


@sim.test(SYSTEM)
def fails_after_waiting(world):
    with suppress(AssertionError):
        world.eventually(judge, seconds=1)


@sim.test(SYSTEM)
def fails_before_a_rejection():
    with suppress(Exception):
        verify()
    assume(False)


@sim.test(TOLERANT)
def fails_although_tolerant():
    verify()


@sim.test(TOLERANT)
def fails_in_a_tolerant_thread(world):
    def check():
        assert world is None

    threading.Thread(target=check).start()


@sim.test(TOLERANT)
def fails_by_another_error():
    raise ConnectionError


@sim.test(SYSTEM)
def passes_with_an_expected_violation():
    assert not judge()
    assert judge().outcome == "Fail"


@sim.test(SYSTEM)
def passes_by_polling():
    for found in ((), (1,)):
        with suppress(OSError):
            if judge(*found):
                break


@sim.test(SYSTEM)
def passes_eventually(world):
    attempts = [(1,), ()]
    world.eventually(lambda: verify(*attempts.pop()) or True)


@sim.test(SYSTEM)
def passes_if_the_handler_raises_again():
    try:
        assert [bool(judge(*found)) for found in ((), (1,))] == [False, True]
    except Exception as error:
        error.add_note("context")
        raise


@sim.test(SYSTEM)
def fails_through_a_variable():
    holds = bool(judge())
    with suppress(Exception):
        assert holds


@sim.test(SYSTEM)
def fails_in_one_of_two_checks(world):
    def check():
        assert judge() and judge(1)  # noqa: PT018  # the form under test

    with suppress(Exception):
        world.concurrently(check, [()])
