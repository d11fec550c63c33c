from urllib.request import Request, urlopen

from hypothesis import strategies as st

import simharness as sim

system = sim.system(
    api=sim.service("python backend.py", ready=8000, replicas=2),
    proxy=sim.nginx("include site.conf;", files={"site.conf": "site.conf"}, after="api"),
)
SIZE = 50_000  # nginx keeps a body of this size in a temporary file


def put(size=0):
    with urlopen(Request("http://proxy", bytes(size), method="PUT"), timeout=5) as response:
        backend, received = response.read().decode().split()
    assert int(received) == size
    return backend


@sim.test(system, count=st.integers(1, 5))
def test_both_backends_answer(world, count):
    with world.faults():
        world.concurrently(lambda size: world.retry(put, size), [SIZE] * count)
    world.eventually(lambda: {put(), put()} == {"api-1", "api-2"})
