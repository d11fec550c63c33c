"""Check the argument of `world.inject`, and turn the services that it names into replicas.

The rules here are those that only a test has. The orchestrator then applies the rules of scenario files.
"""

from typing import Any, NoReturn

from simharness.processes.faults.sockets import ConnectionFault
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.system.definitions import ServiceSystem
from simharness.simulator.scenario.faults.peers import PeerResurrect
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.triggers import expand_groups
from simharness.support.errors import ArgumentError


def faults_on_replicas(argument: Mutation, system: ServiceSystem) -> tuple[Mutation, ...]:
    """Return the faults that the argument of `world.inject` stands for.

    Raises:
        ArgumentError: If a test cannot inject it.
    """
    fault = _injectable_fault(argument)
    _check_values(fault)
    replicas = {name: system.peers(name) for name in fault.peers_hit() if name != TEST_PEER}
    if isinstance(fault, ConnectionFault) and len(others := replicas.get(fault.other or "", ())) > 1:
        refuse(fault, "other", f"a connection has one other end; choose from {', '.join(others)}")
    faults = expand_groups(fault, replicas)
    if not faults:
        refuse(fault, "", "hits nothing; no list may be empty, and a cut or a link needs different peers at its ends")
    return faults


def refuse(fault: Mutation, field: str, rule: str) -> NoReturn:
    """Raise the error for a mistake in a field, or in the whole fault if `field` is empty."""
    subject = f"{type(fault).__name__}.{field}" if field else type(fault).__name__
    raise ArgumentError(f"world.inject({subject})", rule) from None


def _injectable_fault(argument: Any) -> Mutation:
    """Return the argument if it is a fault that a test may inject."""
    if isinstance(argument, type) and issubclass(argument, Mutation):
        prefix = "" if issubclass(argument, ServiceFault) else "sim.fault."
        rule = f"takes one fault, not its class; write `{prefix}{argument.__name__}(...)`"
        raise ArgumentError("world.inject", rule)
    is_ours = isinstance(argument, Mutation) and type(argument).__module__.startswith("simharness.")
    if not (is_ours or isinstance(argument, ServiceFault)) or argument.is_command:
        rule = f'takes a fault such as `sim.fault.ProcessExit(peer="db")`, not a {type(argument).__name__}'
        raise ArgumentError("world.inject", rule)
    fault: Mutation = argument
    return fault


def _check_values(fault: Mutation) -> None:
    """Refuse the values that the engine would ignore, or that would end the test function."""
    if fault.at_ns:
        refuse(fault, "at_ns", "the fault begins now, so leave this out. To inject it later, call `time.sleep` first")
    if getattr(fault, "duration_ns", None) == 0:
        refuse(fault, "duration_ns", "must be positive")
    if isinstance(fault, PeerResurrect) and fault.preserve_state:
        refuse(fault, "preserve_state", "a process cannot keep its memory; use `world.pause`")
    if TEST_PEER in fault.peers_targeted():
        refuse(fault, "", f"name a service. `{TEST_PEER}` can only be one end of a cut, a link or a connection")
