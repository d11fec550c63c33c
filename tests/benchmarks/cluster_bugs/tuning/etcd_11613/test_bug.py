from etcd_cluster import Member

import simharness as sim


class Jobs(Member):
    """A job is a key. The consumer that deletes the key has done the job."""

    def enqueue(self, value):
        self.etcd.put(f"jobs/{value:06}", str(value))

    def dequeue(self):
        return next((int(value) for value, _ in self.etcd.get_prefix("jobs/")), None)

    def ack(self, value):
        if not self.etcd.delete(f"jobs/{value:06}"):
            raise sim.workloads.Refused("another consumer has done the job")


@sim.test(sim.system(etcd=sim.etcd(replicas=3, power_loss=True)))
def test_queue(world):
    world.check_workload(sim.workloads.Queue(exactly_once=True), Jobs)
