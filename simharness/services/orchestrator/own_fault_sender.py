"""The engine's side of the user's own faults; see `ServiceFault`."""

from simharness.processes.shared.program_events import Symptom
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.shared.world_requests import FaultName, NameFault
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario_files.custom_faults import check_fault_class
from simharness.support.code_reference import reference_to
from simharness.support.errors import EngineAbort, InputError


class OwnFaultSender:
    """Knows which classes the test has named in one run, and where their faults must be sent."""

    def __init__(self) -> None:
        self._ports: dict[str, int] = {}
        """The UDP port in the test peer for each kind."""
        self.sent_count = 0
        self.by_hand: list[object] = []
        """The faults of `world.inject`, which applies them itself."""

    def name(self, request: NameFault) -> FaultName:
        """Import and check a class that the test has named."""
        if "<" in request.name:
            return FaultName(mistake="a new process cannot import it. Define it at the top level of its module")
        try:
            cls = fault_class(reference_to(request.module, request.name, request.file))
            check_fault_class(cls)
        except InputError as error:
            return FaultName(mistake=error.problem.rule)
        if not issubclass(cls, ServiceFault) or any(symptom not in list(Symptom) for symptom in cls.symptoms):
            return FaultName(mistake=f"`symptoms` must be a tuple of some of {[symptom.value for symptom in Symptom]}")
        self._ports[cls.kind] = request.port
        return FaultName(cls.kind)

    def port_for(self, fault: ServiceFault) -> int | None:
        """Count a fault that is due, and return its port. Return None if the test applies the fault itself.

        Raises:
            EngineAbort: If the test has not named the class, so that nothing would apply the fault.
        """
        if fault in self.by_hand:
            return None
        if fault.kind not in self._ports:
            detail = f"{fault.kind} is due, but the test has not passed this class to `world.faults`"
            raise EngineAbort(rule="fault-outside-block", detail=detail, at_ns=fault.at_ns)
        self.sent_count += 1
        return self._ports[fault.kind]
