import httpx
from hypothesis import strategies as st

import simharness as sim

system = sim.system(
    db=sim.postgres(setup="python -m django migrate --run-syncdb"),
    redis=sim.redis("appendonly yes", "appendfsync always"),
    web=sim.service("gunicorn mailing.wsgi -b 0.0.0.0:8000", ready=8000, after="db"),
    worker=sim.service("celery -A mailing.tasks worker -l INFO -c 2", ready="ready.", after=["db", "redis"]),
    env={"DJANGO_SETTINGS_MODULE": "mailing.settings"},
)


@sim.test(system, count=st.integers(1, 5))
def test_letters_are_sent(world, count):
    client, numbers = httpx.Client(base_url="http://web:8000"), list(range(1, count + 1))
    with world.faults():
        world.concurrently(lambda number: world.retry(client.put, f"/letters/{number}"), numbers)
    world.eventually(lambda: client.get("/sent").json() == numbers, seconds=10)
