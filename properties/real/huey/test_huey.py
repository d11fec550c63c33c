import time
from collections import Counter
from itertools import accumulate

import pytest
from app import collect, exclusive, huey, limited, locked, work
from huey import chord

import simharness as sim

REDIS = sim.redis("appendonly yes", "appendfsync always")
VALKEY = sim.redis(server="valkey-server")  # a lock with a ttl needs Redis 7.4 or Valkey 9


def done(world):
    return [event["name"] for event in world.events("Done")]


def known_bug(match, reason):
    return pytest.mark.xfail(raises=pytest.RaisesExc(AssertionError, match=match), strict=False, reason=reason)


def deploy(options="", redis=REDIS):
    command = f"huey_consumer app.huey -w 2 -g TERM -t 3 {options}"
    return sim.system(
        redis=redis,
        consumer=sim.service(command, ready="commands are available", after="redis", restart="always"),
    )


@known_bug("too many calls", "rate_limit_exceeded")
@sim.test(deploy())
def test_a_rate_limit_holds(world):
    """At most `limit` calls run in each fixed window.

    https://huey.readthedocs.io/en/latest/guide.html#rate-limiting
    """
    # A pause or a late reply after the check would move an admitted call into the next window.
    with world.faults(sim.fault.ConnectionDrop, sim.fault.ConnectionReset, sim.fault.ProcessExit, sim.fault.Restart, linger_seconds=0):  # fmt: skip  # saved findings name the lines below
        for _ in range(6):
            world.retry(limited)
        time.sleep(6)

    calls = Counter(event["window"] for event in world.events("Called"))
    assert max(calls.values(), default=0) <= 2, "a window has too many calls"


@known_bug("never expires", "lock_never_expires")
@sim.test(deploy(redis=VALKEY))
def test_a_lock_with_ttl_expires(world):
    """A lock with `ttl` expires on its own, so a killed worker cannot hold it forever.

    https://huey.readthedocs.io/en/latest/api.html#Huey.lock_task
    """
    with world.faults():
        world.retry(locked, "a")

    time.sleep(6)
    assert not huey.is_locked("report"), "the lock never expires"
    locked("b")
    world.eventually(lambda: "b" in done(world))


@known_bug("hold the only slot", "semaphore_not_renewed")
@sim.test(deploy())
def test_a_semaphore_is_renewed_while_its_task_runs(world):
    """The slot of `lock_task_semaphore` is renewed while the task runs. `timeout` frees the slot of a dead worker.

    https://github.com/coleifer/huey/blob/3.5.5/huey/contrib/helpers.py
    """
    exclusive("long", 16)
    world.eventually(lambda: world.events("Held"))
    with world.faults(sim.fault.ConnectionReset, linger_seconds=0):  # a longer outage may outlast the slot
        time.sleep(5)
    exclusive("short", 1)

    world.eventually(lambda: len(world.events("Held")) == 4)
    assert max(accumulate(event["change"] for event in world.events("Held"))) == 1, "two tasks hold the only slot"


def check_shutdown(world):
    # huey delivers at most once, so a kill or a lost reply may lose a task.
    with world.faults(sim.fault.ProcessSignal, services="consumer"):
        work.schedule(("delayed",), delay=2)
        work("retried", fails_once=True)
        huey.enqueue(chord([work.s("short"), work.s("long", 4)], collect.s()))
        time.sleep(3)

    def check():
        assert sim.total_queue(["delayed", "retried", "short", "long"], done(world)), "a task is lost"
        assert world.events("Collected"), "the chord never ends"
        assert [event["names"] for event in world.events("Collected")] == [["short", "long"]], "the chord is wrong"
        return True

    world.eventually(check, seconds=15)


@known_bug("the chord never ends", "shutdown_loses_result")
@sim.test(deploy("-k thread"))
def test_threads_lose_no_task_in_a_graceful_shutdown(world):
    """Running tasks finish. After the shutdown timeout, SIGNAL_INTERRUPTED lets the application enqueue them again.

    https://huey.readthedocs.io/en/latest/deployment.html#shutdown-signals
    """
    check_shutdown(world)


@sim.test(deploy("-k process"))
def test_processes_lose_no_task_in_a_graceful_shutdown(world):
    """The same guarantee, for worker processes.

    https://huey.readthedocs.io/en/latest/deployment.html#shutdown-signals
    """
    check_shutdown(world)
