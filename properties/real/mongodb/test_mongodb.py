import pymongo
import pytest

import simharness as sim


def create_collection(world):
    with pymongo.MongoClient("mongodb://db/?w=1&journal=true") as client:
        client.shop.create_collection("orders")


single = sim.system(db=sim.mongodb(power_loss=True), prepare=create_collection)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(
        (AssertionError, pymongo.errors.OperationFailure),
        match="^(an acknowledged write is lost|This MongoDB deployment does not support retryable writes)",
    ),
    strict=False,
    reason="findings/majority_write_lost, findings/retry_rejected_by_standalone",
)
@sim.test(single)
def test_a_standalone_keeps_majority_writes(world):
    """A standalone acknowledges w="majority" with j=true after it has written the journal.

    https://www.mongodb.com/docs/manual/reference/write-concern/#standalone
    """
    with pymongo.MongoClient("mongodb://db/?w=majority&journal=true", timeoutMS=5000) as client:
        orders = client.shop.orders
        world.retry(orders.find_one)  # connects, so that the faults hit the writes
        with world.faults(linger_seconds=0):
            for number in range(5):
                # The retry writes again: an update that changes nothing has nothing to wait for.
                world.retry(orders.update_one, {"_id": number}, {"$inc": {"attempts": 1}}, upsert=True)
        assert sim.total_set(range(5), world.retry(orders.distinct, "_id")), "an acknowledged write is lost"
