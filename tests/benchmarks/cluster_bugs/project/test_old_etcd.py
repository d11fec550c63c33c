"""Old versions of etcd fail these tests: see its issues 11456 and 14370."""

import random
import time
from base64 import b64encode

from test_etcd import Etcd

import simharness as sim


@sim.test(sim.system(etcd=sim.etcd(power_loss=True)))
def test_one_old_member(world):
    world.check_workload(sim.workloads.Register(), Etcd)


class EtcdLock(Etcd):
    def post(self, path, **body):
        return self.etcd.post(self.etcd.get_url(path), json=body)

    def lock(self):
        lock = self.post("lock/lock", name=b64encode(b"lock").decode(), lease=self.etcd.lease(ttl=3).id)
        return lock["key"], lock["header"]["revision"]

    def unlock(self, key):
        self.post("lock/unlock", key=key)

    def exists(self, key, revision):
        return "kvs" in self.post("kv/range", key=key, revision=revision)


class LockKeys(sim.workloads.Workload):
    """A lock comes with a revision, at which its key must exist. `Lock` would excuse a grant after its lease."""

    calls = (
        sim.workloads.Call("lock", returns=tuple[str, str]),
        sim.workloads.Call("unlock", ("key",)),
        sim.workloads.Call("exists", ("key", "revision"), returns=bool),
    )

    def step(self, client):
        key, _ = client.lock()
        time.sleep(random.uniform(0, 0.5))
        client.unlock(key)

    def finish(self, client):
        for operation in client.history:
            if operation.call == "lock" and operation.is_ok and operation.client == client.name:
                client.exists(*operation.result)
        return True

    def judge(self, history):
        locks = {operation.result: operation for operation in history if operation.call == "lock" and operation.is_ok}
        for read in history:
            if read.call == "exists" and read.is_ok and not read.result:
                proof = (locks[read.key, read.argument], read)
                return sim.checks.Judgement("Fail", "a lock was granted that is not held at its revision", proof)
        return None


@sim.test(sim.system(etcd=sim.etcd(replicas=3)))
def test_a_lock_has_a_fencing_token(world):
    world.check_workload(LockKeys(), EtcdLock, timeout_seconds=10)
