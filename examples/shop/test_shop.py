import httpx
from hypothesis import strategies as st

import simharness as sim


def warm_up(world):
    """Runs once for many examples. The first request to a replica loads code and connects to the database."""
    client = httpx.Client(base_url="http://api:8000")
    for replica in shop.peers("api"):
        orders = world.retry(client.get, f"http://{replica}:8000/orders?status=new", headers={"Connection": "close"})
        assert orders.json() == []
    return client


shop = sim.system(
    db=sim.postgres(setup="python -m shop.migrate"),
    redis=sim.redis("appendonly yes", "appendfsync always"),
    payments=sim.service("uvicorn shop.payments:app --host 0.0.0.0 --port 9000", ready=9000, faults=False),
    api=sim.service("uvicorn shop.api:app --host 0.0.0.0 --port 8000", ready=8000, replicas=2, after="db"),
    worker=sim.service("python -m shop.worker", after=["db", "redis"]),
    env={
        "DATABASE_URL": "postgresql://db/postgres",
        "REDIS_URL": "redis://redis",
        "PAYMENTS_URL": "http://payments:9000",
    },
    prepare=warm_up,
)
order = st.fixed_dictionaries({"product": st.sampled_from(["mug", "tea"]), "quantity": st.integers(1, 3)})


@sim.test(shop, orders=st.lists(order, min_size=1, max_size=6))
def test_orders_are_in_stock_and_charged_once(world, orders):
    client = world.prepared

    def buy(number, order):
        return world.retry(client.put, f"/orders/{number}", json=order).json()

    with world.faults():  # all faults are over when the block ends
        answers = world.concurrently(buy, enumerate(orders))
    accepted = [answer for answer in answers if answer["status"] != "sold_out"]
    mugs_sold = sum(answer["quantity"] for answer in accepted if answer["product"] == "mug")
    assert mugs_sold <= 3

    world.eventually(lambda: client.get("/orders?status=new").json() == [], seconds=30)
    charged = sorted(charge["order"] for charge in client.get("http://payments:9000/charges").json())
    assert charged == [answer["id"] for answer in accepted]
