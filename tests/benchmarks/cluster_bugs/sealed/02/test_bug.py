from nomad_cluster import Member, servers, worker

import simharness as sim

TASK = {"Name": "report", "Driver": "raw_exec", "Config": {"command": "/bin/true"}}


class Jobs(Member):
    """Each element is a parameterized job, which does not run until it is dispatched."""

    def add(self, value):
        job = {"ID": str(value), "Type": "batch", "Datacenters": ["dc1"], "ParameterizedJob": {}}
        self.call("PUT", "jobs", {"Job": job | {"TaskGroups": [{"Name": "report", "Tasks": [TASK]}]}})

    def read_all(self):
        return [int(job["ID"]) for job in self.call("GET", "jobs?stale")]


def wait_for_worker(world):
    world.eventually(lambda: [node["Status"] for node in Member("nomad-1").call("GET", "nodes")] == ["ready"], 60)


@sim.test(sim.system(nomad=servers(), worker=worker(), prepare=wait_for_worker))
def test_jobs_are_kept(world):
    world.check_workload(sim.workloads.Set(), Jobs, members="nomad")
