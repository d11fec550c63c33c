from hypothesis import strategies as st
from tasks import work

import simharness as sim

system = sim.system(
    broker=sim.rabbitmq(),
    worker=sim.service("celery -A tasks worker -l INFO --without-gossip", ready="ready.", after="broker"),
)


@sim.test(system, count=st.integers(1, 5))
def test_each_task_runs(world, count):
    with world.faults():
        for number in range(count):
            world.retry(work.delay, number)

    def all_are_done():
        output = "\n".join(world.logs("worker"))
        assert [number for number in range(count) if f"done {number}" not in output] == []
        return True

    world.eventually(all_are_done, seconds=60)
