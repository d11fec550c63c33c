import time

import pytest
from app import app, total, work, work_and_die
from celery import chord
from hypothesis import strategies as st

import simharness as sim


def warm_up(world):
    assert chord([work.s(1)])(total.s()).get(timeout=10) == 1


system = sim.system(
    redis=sim.redis("appendonly yes", "appendfsync always"),
    worker=sim.service(
        "celery -A app worker -l INFO --without-heartbeat",
        ready="ready.",
        after="redis",
        tolerate=[
            # Both are only logged; see the README.
            "AttributeError at kombu/common.py:298",
            "AttributeError at transport/redis.py:1959",
            "exit signal 14 of celery",  # `work_and_die` ends its pool process on purpose
        ],
    ),
    prepare=warm_up,
    test={"faults": False},
)


def ends(world, result):
    """Wait for a final state, which may be a failure. The limit is over twice the visibility timeout."""
    for _ in range(12):
        if world.retry(result.ready):
            return True
        time.sleep(5)
    return False


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^(the body of a chord|a message is lost)"),
    strict=False,
    reason="findings/chord_claim_abandoned, findings/message_lost_after_brpop",
)
@sim.test(system)
def test_a_chord_ends(world):
    """The body of a chord runs when all tasks of its header have finished. If one fails, the chord fails.

    https://docs.celeryq.dev/en/stable/userguide/canvas.html#chords
    """
    result = chord([work.s(1).set(countdown=1), work.s(2).set(countdown=1)])(total.s())
    time.sleep(0.5)
    with world.faults():
        time.sleep(1)

    ended = ends(world, result)
    # Celery deletes this key when it has sent the body.
    body_unsent = world.retry(app.backend.client.exists, app.backend.get_key_for_group(result.parent.id, ".s"))
    assert ended or not (body_unsent and result.parent.successful()), "the body of a chord is never sent"
    assert ended, "a message is lost"
    assert result.failed() or result.result == 3, "a chord has a wrong result"


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^(a chord never ends)"),
    strict=False,
    reason="findings/chord_lost_with_pool_process",
)
@sim.test(system, after_ms=st.integers(1, 20))
def test_a_chord_survives_a_lost_pool_process(world, after_ms):
    """With task_reject_on_worker_lost, a task whose pool process dies is queued again.

    https://docs.celeryq.dev/en/stable/userguide/configuration.html#task-reject-on-worker-lost
    """
    result = chord([work.s(1), work_and_die.s(2, after_ms)])(total.s())

    assert ends(world, result), "a chord never ends after a pool process died"
    assert result.result == 3, "a chord has a wrong result"
