import pymongo

import simharness as sim


class Documents:
    def __init__(self, member):
        options = {"w": "majority", "readConcernLevel": "majority", "timeoutMS": 4_000, "heartbeatFrequencyMS": 2_000}
        self.client = pymongo.MongoClient(member, replicaSet="rs", **options)

    def add(self, value):
        self.client.shop.orders.insert_one({"_id": value})

    def delete(self, value):
        self.client.shop.orders.delete_one({"_id": value})

    def read_all(self):
        return [order["_id"] for order in self.client.shop.orders.find()]

    def close(self):
        self.client.close()


@sim.test(sim.system(db=sim.mongodb(replicas=3)))
def test_set(world):
    """A majority write survives a failover: https://www.mongodb.com/docs/manual/core/replica-set-rollbacks/"""
    world.check_workload(sim.workloads.Set(), Documents)
