"""PostgreSQL as a peer: `python -m tests.benchmarks.postgres cost|power_cuts [--count N] [--seed N]`. It needs the extra `servers`.

`cost` compares examples with a real `initdb`, in processor time of all processes. `power_cuts` exits with 1 if a commit is lost.
"""

import argparse
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from properties.real.libraries.postgresql import postgres
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from tests.benchmarks.measuring import Spread, ratio
from tests.benchmarks.searches import processor_seconds
from tests.processes.executable.postgres import real_directory, run_real, run_with_power_cuts
from tests.processes.executable.support import python, run
from tests.processes.running import S

_PSYCOPG = python("-m", "tests.processes.executable.postgres_psycopg")
_PG8000 = {"entry": "tests.processes.executable.postgres_clients:first_table"}
_CUTS_PER_RUN = 10
_EXAMPLES_PER_ROUND = 5
"""The kernel counts processor time in hundredths of a second."""


def _seconds(work: Callable[[], object], count: int) -> float:
    start = processor_seconds()
    for _ in range(count):
        work()
    return (processor_seconds() - start) / count


def _initdb() -> None:
    with real_directory() as directory:
        run_real(directory, "initdb", "data")


def _example(client: Mapping[str, Any], *, cuts_power: bool) -> None:
    """Start the server, and let one client create a table and read it."""
    cut = PeerKill(at_ns=S // 2, peer="db"), PeerResurrect(at_ns=S // 2, peer="db")
    ran = run({"db": postgres(power_loss=True), "a": client}, seconds=1, mutations=cut if cuts_power else ())
    assert (ran.failures(), ran.printed()) == ([], ["1"])


def cost(rounds: int) -> None:
    """Print what an example costs, without and with a power cut. The first of each is not counted: it runs `setup` and imports."""
    examples = {
        "psycopg": partial(_example, _PSYCOPG, cuts_power=False),
        "pg8000 as a program": partial(_example, _PG8000, cuts_power=False),
        "psycopg, and a power cut": partial(_example, _PSYCOPG, cuts_power=True),
    }
    for example in examples.values():
        example()
    initdb, seconds = [], {name: list[float]() for name in examples}
    for _ in range(rounds):
        initdb.append(_seconds(_initdb, 1))
        for name, example in examples.items():
            seconds[name].append(_seconds(example, _EXAMPLES_PER_ROUND))
    sys.stdout.write(f"initdb: {Spread.over(initdb).shown(' s')}\n")
    for name, times in seconds.items():
        rate = Spread.over([1 / time for time in times]).shown(" examples a second")
        sys.stdout.write(f"{name}: {ratio(times, initdb).shown(' of initdb')}, {rate}\n")


def power_cuts(count: int, seed: int) -> bool:
    """Cut the power at least so often. Print the totals, and tell whether each run has kept its commits."""
    cuts = in_writes = losses = commits = 0
    while cuts < count:
        ran = run_with_power_cuts(_CUTS_PER_RUN, seed)
        restarts = [at_ns for at_ns, peer, event in ran.events if peer == "db" and event["kind"] == "ProgramStarted"][
            1:
        ]
        checks = [(at_ns, event["orders"]) for at_ns, _, event in ran.events if event["kind"] == "Verified"]
        if ran.failures() or not checks or checks[-1][0] < restarts[-1]:
            sys.stdout.write(f"seed {seed}: {ran.failures() or 'the server has not recovered'}\n")
            return False
        cuts, commits, seed = cuts + len(restarts), commits + checks[-1][1], seed + 1
        in_writes += len(ran.of("db", "DiskFault"))
        losses += sum("has lost writes" in str(event) for event in ran.of("db", "ProgramDataLost"))
    sys.stdout.write(
        f"{cuts} power cuts, {in_writes} before a write or sync, {losses} with lost writes: all {commits} commits are kept\n"
    )
    return True


def main(arguments: Sequence[str]) -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["cost", "power_cuts"])
    parser.add_argument("--count", type=int, help="rounds (5), or power cuts (200)")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first run with power cuts (0)")
    options = parser.parse_args(arguments)
    if options.what == "cost":
        cost(options.count or 5)
        return 0
    return 0 if power_cuts(options.count or 200, options.seed) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
