"""What one example of a property of programs costs, in all processes together."""

from hypothesis import seed

import simharness as sim
from tests.benchmarks.measuring import Row, Scale, Spread, cpu_seconds_so_far, ratio
from tests.processes.running import run

_ENTRY = "tests.processes.apps.talking:echo"
_SECONDS = 5


def program_examples(scale: Scale) -> list[Row]:
    """Search a client and a server of asyncio under partitions and pauses, against plain runs of the same length."""
    count = scale.of(30, 3)

    @seed(1)
    class Echo(sim.SimulationMachine):
        scenarios = sim.meshes("program", peers=2, config={"entry": _ENTRY})
        faults = sim.faults(sim.fault.Partition, sim.fault.Heal, sim.fault.PeerPause)
        max_duration_ms = _SECONDS * 1_000
        max_examples = count

    run(_ENTRY, peers=("a", "b"), seconds=1)  # it starts the template
    searched, plain = [], []
    for _ in range(scale.of(3, 1)):
        start_s = cpu_seconds_so_far()
        Echo.TestCase().runTest()
        middle_s = cpu_seconds_so_far()
        for _ in range(count):
            run(_ENTRY, peers=("a", "b"), seconds=_SECONDS)
        searched.append((middle_s - start_s) * 1_000 / count)
        plain.append(max(cpu_seconds_so_far() - middle_s, 0.01) * 1_000 / count)  # the kernel counts in hundredths
    return [
        Row("one example", Spread.over(searched).shown(" ms")),
        Row("one example against a run without faults", ratio(searched, plain).shown()),
    ]
