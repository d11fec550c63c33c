from nomad_cluster import Member, servers

import simharness as sim

TASK = {"Name": "report", "Driver": "raw_exec", "Config": {"command": "/bin/true"}}
JOB = {
    "ID": "report",
    "Type": "batch",
    "Datacenters": ["dc1"],
    "Periodic": {"SpecType": "cron", "Spec": "*/5 * * * * * *", "ProhibitOverlap": True},
    "TaskGroups": [{"Name": "report", "Tasks": [TASK]}],
}


class Launches(Member):
    def unfinished(self):
        jobs = self.call("GET", "jobs")
        return [job["ID"] for job in jobs if job["ParentID"] == JOB["ID"] and job["Status"] != "dead"]


class NoOverlap(sim.workloads.Workload):
    """A periodic job that prohibits overlap has at most one unfinished launch. Without workers, a launch stays pending."""

    calls = (sim.workloads.Call("unfinished", returns=list[str]),)

    def step(self, client):
        client.unfinished()

    def finish(self, client):
        return bool(client.unfinished())

    def judge(self, history):
        for read in history:
            if read.is_ok and len(read.result) > 1:
                return sim.checks.Judgement("Fail", "launches of a periodic job overlap", (read,))
        return None


def register_job(world):
    client = Launches("nomad-1")
    world.retry(client.call, "PUT", "jobs", {"Job": JOB})
    world.eventually(client.unfinished)


@sim.test(sim.system(nomad=servers(), prepare=register_job))
def test_launches_do_not_overlap(world):
    world.check_workload(NoOverlap(), Launches)
