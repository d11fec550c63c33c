"""Apply the user's own faults in the test peer; see `ServiceFault`.

The orchestrator sends each fault of the scenario as one UDP datagram, when it is due. A thread applies them in that order.
The actions of a workload come the same way, but each gets its own thread.
"""

import json
import socket
import sys
import threading
from queue import SimpleQueue
from types import NoneType
from typing import Any, Final

import msgspec

from simharness.processes.guest.unmocked import sleep
from simharness.services.guest.peer_channel import call
from simharness.services.guest.rejections import raise_first, refuse_check
from simharness.services.shared.operator_faults import OperatorAction
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.shared.world_requests import CountSentFaults, EndFault, FaultName, NameFault
from simharness.simulator.scenario.faults.custom import has_effect
from simharness.support.errors import ArgumentError

_POLL_SECONDS: Final = 0.1


class CustomFaults:
    """The user's faults of one run. Call `kind_of` for each class before any of its faults is due.

    Args:
        world: The argument of `apply`.
    """

    def __init__(self, world: object) -> None:
        self._world = world
        self._classes: dict[str, type[ServiceFault]] = {}
        """The classes by their kind in the engine's process."""
        self._port = 0
        """The port of the thread, once it runs."""
        self._finished: list[dict[str, Any]] = []
        self._waiting = SimpleQueue[dict[str, Any]]()
        """The user's faults that are due."""
        self.perform_action = _refuse_action
        """A workload replaces this while it runs."""
        self._errors: list[BaseException] = []

    def kind_of(self, cls: type[ServiceFault]) -> str:
        """Return the name of a class in the scenario. It can differ from `cls.kind`, which depends on the working directory."""
        if not self._port:
            self._start_thread()
        file = getattr(sys.modules.get(cls.__module__), "__file__", None)
        name: FaultName = call(NameFault(cls.__module__, cls.__qualname__, file, self._port), FaultName)
        if name.mistake:
            refuse_check(cls.__qualname__, name.mistake)
        self._classes[name.kind] = cls
        return name.kind

    def _start_thread(self) -> None:
        inbox = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        inbox.settimeout(None)  # the test may have set a default
        inbox.bind(("", 0))
        self._port = inbox.getsockname()[1]
        threading.Thread(target=self._serve, args=(inbox,), name="due faults", daemon=True).start()
        threading.Thread(target=self._apply_in_order, name="faults", daemon=True).start()

    def _serve(self, inbox: socket.socket) -> None:
        while True:
            table = json.loads(inbox.recv(65_536))
            if table["kind"] == OperatorAction.kind:
                threading.Thread(target=self._apply_due, args=(table,), name="action", daemon=True).start()
            else:
                self._waiting.put(table)

    def _apply_in_order(self) -> None:
        while True:
            self._apply_due(self._waiting.get())

    def _apply_due(self, table: dict[str, Any]) -> None:
        try:
            if not self._errors:  # a failed fault may have left the system broken
                self.apply(table)
        except BaseException as error:  # noqa: BLE001  # `raise_error` raises it again
            if table["kind"] != OperatorAction.kind:
                error.add_note("Raised by a fault's `apply`, not by the test function.")
            self._errors.append(error)
        self._finished.append(table)

    def apply(self, table: dict[str, Any]) -> None:
        """Apply a fault in the calling thread. `table` has the kind and the time that the orchestrator knows."""
        cls = self._classes[table["kind"]]
        fault = msgspec.convert(table | {"kind": cls.kind}, cls)
        is_disturbed = False  # a fault that raises excuses nothing from then on
        try:
            result = self.perform_action(fault) if isinstance(fault, OperatorAction) else fault.apply(self._world)
            is_disturbed = has_effect(result)
        finally:
            call(EndFault(table["kind"], fault.peer, fault.at_ns, is_disturbed), NoneType)

    def wait(self) -> None:
        """Wait until the thread has applied all faults that are due, and raise the exception of any that failed."""
        while self._port and len(self._finished) < call(CountSentFaults(), int):
            sleep(_POLL_SECONDS)
        self.raise_error()

    def raise_error(self) -> None:
        """Raise the exception of any fault that has failed in the thread."""
        raise_first(self._errors)


def _refuse_action(action: OperatorAction) -> bool:
    raise ArgumentError(
        "world.inject(OperatorAction)", f"`{action.name}` needs a workload; inject it in the workload's `faults`"
    )
