"""The CPU time of real clusters: in an older checkout, in this one, and without the simulator.

`python -m tests.benchmarks.server_clusters [--old OLD] [CLUSTER...]` needs etcd, Serf, ZooKeeper and kazoo. It prints
the CPU milliseconds of all processes per second of a cluster's life, after its start. The checkouts take turns, one
virtual second each, so a machine whose speed varies slows both alike.

With `--digests`, it instead runs each cluster in several processes at once, and fails unless they give one digest.
"""

import argparse
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final, NamedTuple

# An older checkout runs this file too, so import only modules that version 0.4 has.
from simharness.processes.net.names import HostNames
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import MemorySink, engine_for
from tests.benchmarks.measuring import cpu_seconds_so_far
from tests.documents import ROOT
from tests.processes.executable.support import scenario_of, shell
from tests.processes.running import S

_START_S: Final = 6
_MEASURED_S: Final = 20
_GUESTS: Final = Path(__file__).with_name("guests")
_CLIENTS: Final = ("x", "y")
_NATIVE_CLIENT: Final = """
import json, logging, pkgutil, socket, sys
logging.basicConfig(level=logging.INFO, stream=sys.stdout)
addresses, resolve = json.loads(sys.argv.pop()), socket.getaddrinfo
socket.getaddrinfo = lambda host, *rest: resolve(addresses.get(host, host), *rest)
pkgutil.resolve_name(sys.argv.pop())()
"""
"""Runs the entry of a program outside the simulator, where peers have no host names."""


class Cluster(NamedTuple):
    """Servers, and optionally two clients that make about six requests a second in all."""

    members: tuple[str, ...]
    script: Callable[[str, Mapping[str, str]], str]
    """Returns the shell script of a member, given its name and the addresses of all members."""
    client_entry: str | None = None

    @property
    def clients(self) -> tuple[str, ...]:
        return _CLIENTS if self.client_entry else ()


def _etcd(name: str, addresses: Mapping[str, str]) -> str:
    members = ",".join(f"{member}=http://{address}:2380" for member, address in addresses.items())
    url = f"http://{addresses[name]}"
    return (
        f"exec etcd --name={name} --initial-cluster={members} --listen-peer-urls={url}:2380 "
        f"--initial-advertise-peer-urls={url}:2380 --listen-client-urls={url}:2379 --advertise-client-urls={url}:2379"
    )


def _serf(name: str, addresses: Mapping[str, str]) -> str:
    return (
        f"exec serf agent -node={name} -bind={addresses[name]} -rpc-addr={addresses[name]}:7373 "
        f"-retry-join={addresses['a']} -retry-join={addresses['b']} -retry-interval=1s"
    )


def _zookeeper(name: str, addresses: Mapping[str, str]) -> str:
    settings = ["tickTime=500", "initLimit=10", "syncLimit=4", "dataDir=./data", "admin.enableServer=false"]
    settings += ["clientPort=2181", f"clientPortAddress={addresses[name]}"]
    settings += [f"server.{member[-1]}={address}:2888:3888" for member, address in addresses.items()]
    return (
        f"mkdir data; echo {name[-1]} > data/myid; printf '%s\\n' {' '.join(settings)} > zoo.cfg; "
        "exec java -cp /usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar "
        "org.apache.zookeeper.server.quorum.QuorumPeerMain ./zoo.cfg"
    )


CLUSTERS: Final = {
    "etcd": Cluster(("etcd1", "etcd2", "etcd3"), _etcd, "properties.real.libraries.etcd_client:main"),
    "etcd_idle": Cluster(("etcd1", "etcd2", "etcd3"), _etcd),
    "serf": Cluster(tuple("abcde"), _serf),
    "zookeeper": Cluster(("zk1", "zk2", "zk3"), _zookeeper, "zookeeper_client:main"),
}
"""The names of members matter: Serf joins through `a` and `b`, a ZooKeeper's id is the last character of its name,
and the clients look for the prefixes `etcd` and `zk`."""


class Cost(NamedTuple):
    """The CPU time of a cluster's start, and per second after it."""

    start_s: float
    ms_per_s: float


def _measure(run_until: Callable[[int], None]) -> Cost:
    """Measure a cluster in this process's descendants. `run_until` runs it up to the given second."""
    before_s = cpu_seconds_so_far()
    run_until(_START_S)
    started_s = cpu_seconds_so_far()
    for second in range(1, _MEASURED_S + 1):
        run_until(_START_S + second)
    return Cost(started_s - before_s, 1000 * (cpu_seconds_so_far() - started_s) / _MEASURED_S)


def _check_requests(cluster: Cluster, successes: int) -> None:
    """Fail if the clients were hardly served, as by a cluster without a quorum."""
    assert successes >= _MEASURED_S * len(cluster.clients), f"only {successes} requests succeeded"


def _simulate(cluster: Cluster) -> None:
    """Run as a worker of `_run_workers`.

    Before each step, print an empty line and wait for a line of input. Finally print the result as JSON.
    """
    all_addresses = HostNames((*cluster.members, *cluster.clients)).address_of
    addresses = {name: all_addresses[name] for name in cluster.members}
    peers = {name: shell(cluster.script(name, addresses)) for name in cluster.members}
    peers |= {name: {"entry": cluster.client_entry} for name in cluster.clients}
    sink = MemorySink()
    with closing(engine_for(scenario_of(peers, seconds=_START_S + _MEASURED_S + 1), Kinds(), sink)) as engine:

        def run_until(second: int) -> None:
            input("\n")
            engine.run_until(second * S)

        cost = _measure(run_until)
    records = [record for record in sink.records if isinstance(record, EventRecord)]
    ends = [record.event for record in records if record.event["kind"] in ("ProgramFailed", "ProgramEnded")]
    assert not ends, ends
    _check_requests(cluster, sum(record.event.get("type") == "ok" for record in records))
    events = [(record.virtual_time_ns, record.host_id, record.event) for record in records]
    sys.stdout.write(json.dumps({"cost": cost, "digest": hashlib.sha256(repr(events).encode()).hexdigest()[:8]}) + "\n")


def _run_workers(name: str, checkouts: Sequence[Path], *, take_turns: bool) -> list[dict[str, Any]]:
    """Simulate a cluster once with each checkout, and return the results."""
    with ExitStack() as stack:
        workers = []
        for checkout in checkouts:
            worker = subprocess.Popen(
                [sys.executable, "-u", "-P", __file__, "--worker", name],
                # Do not run in the checkout's root: there, version 0.4 loads the tracer from the installed package.
                cwd=_GUESTS,
                env=os.environ | {"PYTHONPATH": str(checkout)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            workers.append(stack.enter_context(worker))
        lines = [worker.stdout.readline() for worker in workers]
        while set(lines) == {"\n"}:
            lines = []
            for worker in workers:
                worker.stdin.write("\n")
                worker.stdin.flush()
                if take_turns:
                    lines.append(worker.stdout.readline())
            if not take_turns:
                lines = [worker.stdout.readline() for worker in workers]
        if not all(line.strip() for line in lines):
            sys.exit(f"{name}: the simulation has failed")
        return [json.loads(line) for line in lines]


def _run_natively(cluster: Cluster) -> Cost:
    """Run a cluster on loopback addresses. Go and Java are configured for one CPU, as in the simulator."""
    addresses = {name: f"127.0.83.{number}" for number, name in enumerate(cluster.members, 1)}
    commands = [["sh", "-c", cluster.script(name, addresses)] for name in cluster.members]
    client = [sys.executable, "-c", _NATIVE_CLIENT, cluster.client_entry, json.dumps(addresses)]
    commands += [client] * len(cluster.clients)
    variables = {"PEERS": ",".join(addresses), "PYTHONPATH": f"{ROOT}{os.pathsep}{_GUESTS}"}
    variables |= {"GOMAXPROCS": "1", "JAVA_TOOL_OPTIONS": "-XX:ActiveProcessorCount=1"}
    with ExitStack() as stack:
        output = stack.enter_context(tempfile.TemporaryFile("a+", errors="replace"))
        processes = []
        for command in commands:
            directory = stack.enter_context(tempfile.TemporaryDirectory())
            streams = {"stdout": output, "stderr": subprocess.DEVNULL}
            process = stack.enter_context(
                subprocess.Popen(command, cwd=directory, env=os.environ | variables, **streams)
            )
            stack.callback(process.kill)
            processes.append(process)
        # Unlike virtual time, real time passes while servers load, so the start gets twice as many seconds.
        origin_s = time.monotonic() + _START_S
        cost = _measure(lambda second: time.sleep(max(origin_s + second - time.monotonic(), 0)))
        assert all(process.poll() is None for process in processes), "a native process has ended"
        output.seek(0)
        _check_requests(cluster, output.read().count("'type': 'ok'"))
    return cost


def _print_costs(name: str, old: Path | None) -> None:
    checkouts = {"new": ROOT} if old is None else {"old": old.resolve(), "new": ROOT}
    results = _run_workers(name, list(checkouts.values()), take_turns=True)
    costs = {label: Cost(*result["cost"]) for label, result in zip(checkouts, results, strict=True)}
    costs["native"] = _run_natively(CLUSTERS[name])
    for label, cost in costs.items():
        line = f"{name:<10} {label:<7} start {cost.start_s:5.1f} s  {cost.ms_per_s:5.0f} ms/s"
        if label != "native":
            line += f"  {cost.ms_per_s / costs['native'].ms_per_s:4.1f} times native"
        if label == "new" and old is not None:
            line += f"  {costs['old'].ms_per_s / cost.ms_per_s:.2f} times cheaper"
        sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def _has_one_digest(name: str) -> bool:
    """Run more simulations at once than there are CPUs, so that they disturb each other."""
    results = _run_workers(name, [ROOT] * (len(os.sched_getaffinity(0)) + 1), take_turns=False)
    digests = [result["digest"] for result in results]
    sys.stdout.write(f"{name:<10} {' '.join(digests)}\n")
    sys.stdout.flush()
    return len(set(digests)) == 1


def main() -> int:
    """Print the rows, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=CLUSTERS, metavar="CLUSTER", help=", ".join(CLUSTERS))
    parser.add_argument("--old", type=Path, help="an older checkout to compare with")
    parser.add_argument("--digests", action="store_true", help="check determinism under load, instead of the cost")
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    status = 0
    for name in options.names:
        if options.worker:
            _simulate(CLUSTERS[name])
        elif not options.digests:
            _print_costs(name, options.old)
        elif not _has_one_digest(name):
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
