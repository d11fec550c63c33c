"""Three Nomad servers, an optional worker (a client agent, in Nomad's terms), and a plain HTTP client."""

import json
from urllib.request import Request, urlopen

import simharness as sim

HTTP_PORT = 4646


def agent(config, **options):
    command = ["nomad", "agent", f"-config={config}", "-data-dir=/peer/data", '-bind={{ GetInterfaceIP "eth0" }}']
    files = {config: config, "/etc/passwd": "nomad_passwd"}  # Nomad needs the user `nobody`
    # Nomad exits with 1 after SIGTERM, unless it is configured to leave the cluster.
    stops = ["exit status 1: Caught signal"]
    return sim.service(command, ready=HTTP_PORT, files=files, file_faults=False, tolerate=stops, **options)


def servers():
    return agent("nomad_server.hcl", replicas=3, max_busy_calls=500_000)  # a leader makes 7,000 calls a second


def worker():
    return agent("nomad_worker.hcl", after="nomad")


class Member:
    def __init__(self, member):
        self.member = member

    def call(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        with urlopen(Request(f"http://{self.member}:{HTTP_PORT}/v1/{path}", data, method=method), timeout=4) as reply:
            return json.loads(reply.read() or "null")

    def status(self):
        raft = self.call("GET", "agent/self")["stats"]["raft"]
        # Nomad reads the role and the term at different instants, so they make no pair.
        return sim.workloads.Status(is_leader=raft["state"] == "Leader", index=int(raft["commit_index"]))

    @sim.workloads.action
    def collect_garbage(self):
        self.call("PUT", "system/gc")
