"""Build the drivers for the runs of a consistency check. The simulator reaches `driver_for` through `driver_kind.py`.

A *trial* is one run of a consistency check, in which requests race or suffer a fault. A
`TrialConductor` compares the resulting state with *serial runs*, which send the same requests one
after another without faults.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from simharness.consistency.conductor import TrialConductor
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.trials import prepare
from simharness.services.orchestrator.orchestrator import Orchestrator
from simharness.services.shared.service_table import trial_of
from simharness.simulator.engine.execution import Limits
from simharness.simulator.engine.records import Record
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import Driver
from simharness.simulator.rng.streams import RedrawnRoot
from simharness.simulator.run import MemorySink, engine_for
from simharness.simulator.scenario.scenario import Scenario


def driver_for(scenario: Scenario, kinds: KindRegistry, limits: Limits, root: RedrawnRoot | None) -> Driver:
    """Return the orchestrator for one run. For a trial, first make the serial runs that it is judged against."""
    conductor = TrialConductor()
    trial = trial_of(scenario)
    if trial is not None:
        conductor, faults = prepare(serial_runs(scenario, kinds, limits), trial)
        scenario = replace(scenario, triggered=(*scenario.triggered, *faults))
    return Orchestrator(scenario, root, conductor)


def serial_runs(scenario: Scenario, kinds: KindRegistry, limits: Limits) -> SerialRuns:
    """Return the serial runs of a consistency check. Each is simulated when it is first needed."""

    def run_with(serial: Scenario, conductor: TrialConductor) -> Sequence[Record]:
        sink = MemorySink()
        driver = Orchestrator(serial, None, conductor)
        engine_for(serial, kinds, sink, limits=limits, driver=driver).run()
        return sink.records

    return SerialRuns(scenario, run_with)
