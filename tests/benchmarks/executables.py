"""Real servers and C libraries as peers: whether each workload has one digest, and what it costs.

`python -m tests.benchmarks.executables [--runs N] [ROW...]` prints a row for each workload. The cost is the median of the
processor seconds of all processes, without the first run, which starts the templates. The exit status is 1 if a workload has
several digests, fails, or prints no result.
"""

import argparse
import sys
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from properties.real.libraries.etcd import MEMBERS, member
from properties.real.libraries.postgresql import postgres
from properties.real.libraries.servers import REDIS, SENTINEL_GROUP
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerResurrect, ProcessExit
from simharness.simulator.scenario.mutations import Mutation
from tests.benchmarks.searches import processor_seconds
from tests.processes.executable.support import python, run
from tests.processes.running import S


class Workload(NamedTuple):
    """A scenario. Its peer `client` prints a result."""

    seconds: int
    peers: dict[str, Any]
    mutations: tuple[Mutation, ...] = ()


def _program(name: str) -> dict[str, Any]:
    return {"entry": f"tests.benchmarks.guests.{name}:main"}


def _script(name: str) -> dict[str, Any]:
    return python(str(Path(__file__).with_name("guests") / f"{name}.py"))


def _restart(peer: str, start_s: int) -> tuple[Mutation, ...]:
    return ProcessExit(at_ns=start_s * S, peer=peer), PeerResurrect(at_ns=(start_s + 2) * S, peer=peer)


def _cut(start_s: int, end_s: int, peer: str, *others: str) -> tuple[Mutation, ...]:
    return Partition(at_ns=start_s * S, peers_a=(peer,), peers_b=others), Heal(at_ns=end_s * S)


WORKLOADS: Final = {
    "redis": Workload(
        60, {"db": {"command": [*REDIS["command"], "--save", "20", "1"]}, "client": _program("redis_expiry")}
    ),
    "postgres": Workload(
        30, {"db": postgres("max_connections=20"), "client": _script("postgres_locks")}, _restart("db", 12)
    ),
    "etcd": Workload(
        20, {**{name: member(name) for name in MEMBERS}, "client": _script("etcd_leader")}, _cut(6, 14, *MEMBERS)
    ),
    "sentinel": Workload(35, {**SENTINEL_GROUP, "client": _program("sentinel_writes")}, _cut(13, 18, *SENTINEL_GROUP)),
    "pyzmq": Workload(20, dict.fromkeys(("server", "client"), _script("zmq_echo")), _restart("server", 4)),
    "grpcio": Workload(20, dict.fromkeys(("server", "client"), _script("grpc_echo")), _cut(4, 7, "server", "client")),
    "multiprocessing": Workload(20, {"client": _script("process_pools")}),
}


def measure(name: str, runs: int) -> bool:
    """Print the row of a workload, and tell whether it is as expected."""
    workload, digests, costs = WORKLOADS[name], [], []
    for _ in range(runs):
        before_s = processor_seconds()
        ran = run(workload.peers, seconds=workload.seconds, mutations=workload.mutations)
        costs.append((processor_seconds() - before_s) / workload.seconds)
        digests.append(ran.digest[:8])
    results = [line.removeprefix("RESULT ") for line in ran.printed("client") if line.startswith("RESULT ")]
    failures = [event["error"] for _, _, event in ran.events if event["kind"] == "ProgramFailed"]
    seen = "; ".join(results[-1:] + failures)
    cells = name, seen, runs, " ".join(dict.fromkeys(digests)), f"{median(costs[1:] or costs):.3f}"
    sys.stdout.write(f"| {' | '.join(map(str, cells))} |\n")
    sys.stdout.flush()
    return len(set(digests)) == 1 and bool(results) and not failures


def main() -> int:
    """Print the table, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=WORKLOADS, metavar="ROW", help=", ".join(WORKLOADS))
    parser.add_argument("--runs", type=int, default=20, help="runs of each workload (20)")
    options = parser.parse_args()
    sys.stdout.write(f"| workload | seen | runs | digests | processor seconds for a virtual second |\n{'|---' * 5}|\n")
    results = [measure(name, options.runs) for name in options.names]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
