"""The same shop without an assertion. Its tables and its charges must be as after some serial order of the requests."""

from test_shop import shop

import simharness as sim


@sim.test(shop)
def test_orders_are_consistent(world):
    client = world.prepared
    with world.check_consistency(observe=lambda: client.get("http://payments:9000/charges").json(), settle_seconds=10):
        client.put("/orders/1", json={"product": "mug", "quantity": 1})
        client.put("/orders/2", json={"product": "mug", "quantity": 1})
