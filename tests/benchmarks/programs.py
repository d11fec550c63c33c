"""Unmodified programs: their cost, and whether each has one digest in processes with three hash seeds.

`python -m tests.benchmarks.programs` prints a row for each program whose package is installed. The
exit code is 1 if a program has several digests. `python -m tests.benchmarks.programs --peers N` measures one large run.
"""

import json
import os
import subprocess
import sys
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from simharness.simulator.run import engine_for
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import Restart
from tests.benchmarks.meshes import KINDS, Dropped
from tests.benchmarks.searches import process_family, processor_seconds
from tests.processes.running import LINK, S, run, scenario_of

_FAULTS: Final = {
    "seconds": 60,
    "link": replace(LINK, loss_prob_ppm=10_000),
    "mutations": (
        Restart(at_ns=15 * S, peers=("n0", "n3"), down_ns=2 * S),
        Partition(at_ns=30 * S, peers_a=("n0", "n1", "n2"), peers_b=("n3", "n4", "n5")),
        Heal(at_ns=40 * S),
    ),
}
PROGRAMS: Final[dict[str, tuple[str, int, dict[str, Any]]]] = {
    "packages:kademlia": ("kademlia", 20, _FAULTS),
    "packages:websockets": ("websockets", 9, _FAULTS),
    "packages:pysyncobj_ticked": ("pysyncobj", 3, {}),
    **{f"packages:{name}": (name, 3, {}) for name in ("pysyncobj", "amqtt")},
    **{
        f"packages:{name}": (name, 2, {})
        for name in ("aiohttp", "twisted", "trio", "tornado", "requests", "paho", "rpyc")
    },
    "packages:pyro": ("Pyro5", 2, {}),
    **{f"talking:{name}": ("http", 2, {}) for name in ("http_requests", "secure_requests", "remote_calls")},
}
"""Entry to its package, number of peers, and options of the run."""


def _peers(count: int) -> tuple[str, ...]:
    return tuple(f"n{number}" for number in range(count))


def _run_twice(entry: str) -> tuple[float, list[str]]:
    """Return the processor seconds of the second run, whose template is warm, and both digests."""
    _, peers, options = PROGRAMS[entry]
    digests = []
    for _ in range(2):
        before_s = processor_seconds()
        ran = run(entry, peers=_peers(peers), **{"seconds": 15, **options})
        assert any(ran.printed(peer) for peer in _peers(peers)), entry
        digests.append(ran.digest)
    return processor_seconds() - before_s, digests


def table() -> bool:
    """Print a row for each program. Return whether each has one digest."""
    command = [sys.executable, "-m", "tests.benchmarks.programs", "--json"]
    results = [
        json.loads(subprocess.check_output(command, env={**os.environ, "PYTHONHASHSEED": seed}))
        for seed in ("0", "1", "4242")
    ]
    digests = {entry: {digest[:8] for result in results for digest in result[entry][1]} for entry in results[0]}
    for entry, distinct in digests.items():
        seconds = sorted(result[entry][0] for result in results)[1]
        sys.stdout.write(f"{entry:<28} {seconds:5.2f} s  {' '.join(sorted(distinct))}\n")
    return all(len(distinct) == 1 for distinct in digests.values())


def large_run(peers: int) -> None:
    """Print time and memory of a minute in which each peer asks an asyncio server once a second."""
    with closing(engine_for(scenario_of("talking:echo", peers=_peers(peers), seconds=60), KINDS, Dropped())) as engine:
        engine.run_until(60 * S)
        texts = [Path(f"/proc/{process}/smaps_rollup").read_text() for process in process_family()]
        mib = sum(int(text.partition("Pss:")[2].split()[0]) for text in texts) // 1024
        lines = engine.event_counts.number("ProgramPrinted")
        sys.stdout.write(f"{peers} peers, {lines} answers: {processor_seconds():.1f} processor seconds, {mib} MiB\n")


if __name__ == "__main__":
    if "--peers" in sys.argv:
        large_run(int(sys.argv[-1]))
    elif "--json" in sys.argv:
        json.dump(
            {entry: _run_twice(entry) for entry, (package, *_) in PROGRAMS.items() if find_spec(package)}, sys.stdout
        )
    else:
        sys.exit(not table())
