"""The engine's side of the user's own faults; see `ServiceFault`."""

from collections.abc import Mapping
from typing import Any

from simharness.processes.shared.program_events import IS_EXIT, IS_REFUSAL, Symptom
from simharness.services.shared.operator_faults import REPLACE_MEMBER, OperatorAction
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.shared.world_requests import EndFault, FaultName, NameFault
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario_files.custom_faults import check_fault_class
from simharness.support.code_reference import reference_to
from simharness.support.errors import EngineAbort, InputError


class CustomFaultSender:
    """Knows which classes the test has named in one run, and what has become of their faults.

    The engine passes every fault to `begin` when it is due. A fault of the search is then sent to the test peer.
    A fault of `world.inject` is not, because that call applies it. Both end with an `EndFault`, which names the fault
    by its kind, its peer and its time.
    """

    def __init__(self) -> None:
        self._named_kinds: list[str] = []
        self._port = 0
        """The UDP port on which the test peer receives faults."""
        self._by_hand: list[Mutation] = []
        self._active: list[ServiceFault] = []
        """The faults whose `apply` is running or waiting."""
        self._ended_ns: dict[Mutation, int] = {}
        self.actions: list[str] = []
        """The names of the actions that the latest block allows."""
        self.sent_count = 0
        self.without_effect: list[Mutation] = []
        """The faults whose `apply` has returned False, or has raised an exception."""
        self.exits_on_removal: dict[str, str] = {}
        """The errors that the active replacements have excused. Such an action fails the test if its removal is refused."""

    def name(self, request: NameFault) -> FaultName:
        """Import and check a class that the test has named."""
        if (request.module, request.name) == (OperatorAction.__module__, OperatorAction.__name__):
            self._port = request.port
            return FaultName(OperatorAction.kind)
        if "<" in request.name:
            return FaultName(mistake="a new process cannot import it. Define it at the top level of its module")
        try:
            cls = fault_class(reference_to(request.module, request.name, request.file))
            check_fault_class(cls)
        except InputError as error:
            return FaultName(mistake=error.problem.rule)
        assert issubclass(cls, ServiceFault)  # the test peer names no other class
        if any(symptom not in list(Symptom) for symptom in cls.symptoms):
            return FaultName(mistake=f"`symptoms` must be a tuple of some of {[symptom.value for symptom in Symptom]}")
        if cls.steps is not ServiceFault.steps:  # the orchestrator would not know them as faults of the test
            return FaultName(mistake="cannot define `steps`; call `world.inject` in `apply`")
        self._named_kinds.append(cls.kind)
        self._port = request.port
        return FaultName(cls.kind)

    def add_by_hand(self, fault: Mutation) -> None:
        """Note a fault of `world.inject`, so that it is not sent."""
        if isinstance(fault, ServiceFault):
            self._by_hand.append(fault)
            self._active.append(fault)

    def begin(self, fault: ServiceFault) -> int | None:
        """Activate a fault that is due, and return the port to send it to. Return None if the test applies the fault itself.

        Raises:
            EngineAbort: If the test has not named the class, so that nothing would apply the fault.
        """
        if fault in self._by_hand:
            return None
        if isinstance(fault, OperatorAction):
            if fault.name not in self.actions:
                allowed = ", ".join(self.actions) or "none"
                detail = f"the action {fault.name} is due, but the actions of the test's workload are: {allowed}"
                raise EngineAbort(rule="fault-outside-block", detail=detail, at_ns=fault.at_ns)
        elif fault.kind not in self._named_kinds:
            detail = f"{fault.kind} is due, but the test has not passed this class to `world.faults`"
            raise EngineAbort(rule="fault-outside-block", detail=detail, at_ns=fault.at_ns)
        self.sent_count += 1
        self._active.append(fault)
        return self._port

    def end(self, request: EndFault, now_ns: int) -> ServiceFault:
        """Note that `apply` of an active fault has ended, and return that fault."""
        identity = (request.kind, request.peer, request.at_ns)
        fault = next(fault for fault in self._active if (fault.kind, fault.peer, fault.at_ns) == identity)
        self._active.remove(fault)
        self._ended_ns[fault] = max(now_ns, fault.over_ns())
        if not request.has_effect:
            self.without_effect.append(fault)
        if not self._is_replacing(fault.peer):
            self.exits_on_removal.pop(fault.peer, None)
        return fault

    def excuse_by_removal(self, peer: str, failure: Mapping[str, Any]) -> bool:
        """Return whether a `ProgramFailed` event is the clean exit of a member that is being replaced, and keep it if so."""
        if not (self._is_replacing(peer) and failure.get(IS_REFUSAL) and failure.get(IS_EXIT)):
            return False
        self.exits_on_removal.setdefault(peer, failure["error"])
        return True

    def _is_replacing(self, peer: str) -> bool:
        actions = [fault for fault in self._active if isinstance(fault, OperatorAction)]
        return any(action.name == REPLACE_MEMBER and action.peer == peer for action in actions)

    def ends_ns(self, now_ns: int) -> dict[Mutation, int]:
        """Return the end of each fault so far. For an active one, that is `now_ns`."""
        return self._ended_ns | dict.fromkeys(self._active, now_ns)
