"""Checks before a live run that the scenario can be run live."""

from collections.abc import Container, Iterator
from ipaddress import ip_address
from typing import Final

from simharness.model.errors import Problem, ScenarioError, UsageError
from simharness.model.host import KindRegistry
from simharness.model.mutations import Mutation, PeerResurrect, kind_of
from simharness.model.scenario import Scenario

_APPLIED: Final = (
    *("partition", "heal", "latency_spike", "loss_burst", "relay_buffer"),
    *("peer_kill", "peer_resurrect", "worker_exit", "peer_pause", "peer_slow"),
    *("relay_kill", "relay_boot", "relay_capacity_change", "relay_peer_conn_down"),
)
"""The mutations that work with real processes on one machine."""


def check(scenario: Scenario, kinds: KindRegistry, file: str) -> None:
    """Refuse a scenario that cannot be run live.

    Raises:
        ScenarioError: With all reasons.
    """
    problems = [Problem(file, field, rule) for field, rule in _complaints(scenario, kinds)]
    if problems:
        raise ScenarioError(problems)


def check_address(address: str) -> None:
    """Refuse an address that other machines could reach.

    Raises:
        UsageError: If it is not the numeric address of a loopback interface.
    """
    try:
        loopback = ip_address(address).is_loopback
    except ValueError:
        loopback = False
    if not loopback:
        rule = f"{address!r} is no address of the loopback range (127.0.0.0/8 or ::1)"
        raise UsageError("--address", rule)


def _complaints(scenario: Scenario, kinds: KindRegistry) -> Iterator[tuple[str, str]]:
    rebuilt = set()
    for index, peer in enumerate(scenario.peers):
        kind = kinds.get(peer.kind)
        assert kind is not None, "the scenario was loaded with these kinds"
        if kind.live_process is None:
            yield f"peers[{index}].kind", f"{peer.kind!r} runs in the simulator only"
        if kind.always_rebuilt:
            rebuilt.add(peer.id)
    if scenario.triggered:
        yield "mutations", "a live run has no faults `after` an event"
    if scenario.dials_can_fail:
        rule = "dials that fail exist in the simulator only; remove the fields `dial_*` of every link"
        yield "default_link.dial_timeout_ns", rule
    for index, mutation in enumerate(scenario.mutations):
        yield from ((f"mutations[{index}].{field}", rule) for field, rule in _against(mutation, rebuilt))


def _against(mutation: Mutation, rebuilt: Container[str]) -> Iterator[tuple[str, str]]:
    kind = kind_of(mutation)
    if kind not in _APPLIED:
        yield "kind", f"{kind} exists in the simulator only; a live run knows {', '.join(_APPLIED)}"
    elif isinstance(mutation, PeerResurrect) and mutation.preserve_state and mutation.peer not in rebuilt:
        yield (
            "preserve_state",
            "a live kill is SIGKILL, which leaves no state to preserve; peer_pause freezes a process",
        )
