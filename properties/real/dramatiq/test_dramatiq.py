import json
import time

import dramatiq
import pytest
from app import backend, broker, work
from dramatiq.rate_limits import ConcurrentRateLimiter
from redis import RedisError

import simharness as sim

COMMAND = "dramatiq app --processes 1 --threads 2"
redis = sim.redis("appendonly yes", "appendfsync always")


def done(world):
    return [event["name"] for event in world.events("Done")]


def wait_for(world, names):
    for _ in range(12):  # three times the short heartbeat timeout
        if set(names) <= set(done(world)):
            return
        time.sleep(1)


def known_bug(match, reason):
    return pytest.mark.xfail(raises=pytest.RaisesExc(AssertionError, match=match), strict=False, reason=reason)


def warm_up(world):
    work.send("first")
    world.eventually(lambda: done(world))


def deploy(**env):
    worker = sim.service(COMMAND, ready="ready for action", after="redis", env=env, restart="always")
    return sim.system(redis=redis, worker=worker, prepare=warm_up)


system = deploy()


def stored():
    keys = ["dramatiq:default.msgs", "dramatiq:default.DQ.msgs", "dramatiq:default.XQ.msgs"]
    return [json.loads(data)["args"][0] for key in keys for data in broker.client.hvals(key)]


@known_bug(
    "is deleted before|takes no more|stays in Redis",
    "retry_lost, delay_consumer_dies, delayed_message_stuck, fetch_reply_lost",
)
@pytest.mark.parametrize(("delay", "failures"), [(3000, 0), (None, 2)], ids=["delayed", "retried"])
@sim.test(system)
def test_each_message_runs_at_least_once(world, delay, failures):
    """A message is removed only after it has succeeded. After a network or power failure it is delivered again.

    https://dramatiq.io/advanced.html#message-persistence
    """
    sent = ["first", "a", "b"]
    with world.faults():
        for name in sent[1:]:
            world.retry(work.send_with_options, args=(name, 0.2, failures), delay=delay)

    world.retry(work.send_with_options, args=("last",), delay=100)  # a reboot of Redis leaves a stale connection
    wait_for(world, [*sent, "last"])
    waiting = world.retry(stored)
    assert sim.total_queue(sent, waiting + done(world), attempted=["last"]), "a message is deleted before it succeeds"
    assert "last" in done(world), "the worker takes no more delayed messages"
    assert sim.total_queue(sent, done(world), attempted=["last"]), "a message stays in Redis and does not run"


@known_bug(
    "runs before its group|never runs|no success in 20 s",
    "callback_runs_early, slot_released_twice, retry_lost, delay_consumer_dies, delayed_message_stuck, fetch_reply_lost",
)
@sim.test(system)
def test_a_callback_runs_after_its_group(world):
    """A completion callback runs once every job in the group has completed.

    https://dramatiq.io/reference.html#dramatiq.group.add_completion_callback
    """
    group = dramatiq.group([work.message("fast", 0.5), work.message("slow", 3)])
    group.add_completion_callback(work.message("callback", 0))
    group.run(delay=100)
    with world.faults():
        time.sleep(2)

    world.eventually(lambda: "callback" in done(world) or not stored(), seconds=20)
    names = done(world)
    assert "callback" in names, "the callback never runs"
    assert {"fast", "slow"} <= set(names[: names.index("callback")]), "the callback runs before its group is complete"


@known_bug("keeps a message", "shutdown_keeps_messages")
@sim.test(deploy(HEARTBEAT_MS="60000"))
def test_a_graceful_shutdown_returns_all_messages(world):
    """On SIGTERM, a worker finishes its running messages, and puts all others in its memory back on the queue.

    https://dramatiq.io/advanced.html#controlling-workers
    """
    sent = [f"m{number}" for number in range(20)]
    # After a kill or a lost reply, messages may wait for the heartbeat timeout.
    with world.faults(sim.fault.ProcessSignal, sim.fault.LatencySpike, services="worker"):
        for name in sent:
            work.send(name)

    wait_for(world, sent)
    assert sim.total_queue(["first", *sent], done(world)), "a stopped worker keeps a message"


@known_bug("too many holders", "slot_released_twice")
@sim.test(sim.system(redis=redis))
def test_a_concurrent_limit_holds(world):
    """At most `limit` operations hold a ConcurrentRateLimiter at a time.

    https://dramatiq.io/reference.html#dramatiq.rate_limits.ConcurrentRateLimiter
    """
    limiter = ConcurrentRateLimiter(backend, "slots", limit=2)
    holders, counts = set(), []

    def hold(name, seconds):
        for _ in range(3):
            try:
                with limiter.acquire():
                    holders.add(name)
                    counts.append(len(holders))
                    time.sleep(seconds)
                    holders.remove(name)
            except (dramatiq.RateLimitExceeded, RedisError):
                time.sleep(0.3)

    with world.faults(linger_seconds=0):
        world.concurrently(hold, [("a", 2), ("b", 0.2), ("c", 0.5), ("d", 0.5)])

    assert max(counts, default=0) <= 2, "the limiter has too many holders"
