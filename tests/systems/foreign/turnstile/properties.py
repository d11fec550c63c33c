import simharness as sim
from turnstile.assertions import WithinCapacity
from turnstile.host import CAPACITY


class NeverOverfull(sim.SimulationMachine):
    """No room holds more visitors than it may."""

    scenarios = sim.meshes("turnstile", peers=2)
    faults = sim.faults(sim.fault.PeerPause)
    assertions = (WithinCapacity(capacity=CAPACITY),)
    max_duration_ms = 1_000
    max_examples = 5


BUGS = (
    sim.extension.PlantedBug(
        name="off_by_one",
        breaks="a full room admits one more visitor",
        searched_with="never_overfull",
        found_by=("within_capacity",),
        budget=5,
    ),
)
