"""Works out when each fault of a run began and ended, and labels it for reports.

A run's trace has a `Mutation` event for each scheduled change that was applied. A fault ends in one
of two ways. A "lasting" mutation holds until a later mutation ends it, while other faults carry their
own `duration_ns`, where 0 means the rest of the run. For example:

    peer_kill of b at 2 s, peer_resurrect of b at 5 s   ->  "down", b, 2 s to 5 s
    peer_pause of a at 1 s, with a duration of 3 s      ->  "paused", a, 1 s to 4 s
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.scenario.checks import Trace
from simharness.simulator.scenario.fault_ends import repair_ns
from simharness.simulator.scenario.faults.custom import FAULT_APPLIED, CustomFault
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.mutations import Mutation


class FaultSpan(NamedTuple):
    """A mutation and how long it lasted. `peer` is None for a fault of the network."""

    label: str
    peer: str | None
    start_ns: int
    end_ns: int
    targets: tuple[str, ...] = ()
    """The peers that it hits most: its `peer`, the smaller side of a cut, or the common ends of its links."""
    is_instant: bool = False
    """Whether the fault has no duration, like a connection reset."""
    mutation: Mutation | None = None
    """The mutation that has begun it."""


def faults_of(trace: Trace, end_ns: int) -> list[FaultSpan]:
    """Return the faults of a run. A fault that no mutation ends lasts until the end of the run."""
    applied = trace.applied_mutations()
    test_peer = None if trace.scenario.test is None else driver_kind().peer
    faults = []
    for index, mutation in enumerate(applied):
        duration_ns = getattr(mutation, "duration_ns", None)
        if mutation.is_end(trace.scenario) or mutation.is_command or isinstance(mutation, Restart):
            continue  # the kills of a restart are separate mutations
        is_instant = duration_ns is None and not mutation.is_lasting()
        if mutation.is_lasting():
            fault_end_ns = repair_ns(mutation, applied[index + 1 :], trace.scenario, default=end_ns)
        elif duration_ns is None:
            fault_end_ns = mutation.at_ns
        elif duration_ns == 0:
            fault_end_ns = end_ns
        else:
            fault_end_ns = mutation.at_ns + duration_ns
        fields = msgspec.to_builtins(mutation)
        fault_end_ns = min(fault_end_ns, end_ns)
        targets = _targets(fields, test_peer)
        span = FaultSpan(
            mutation.describe(), fields.get("peer"), mutation.at_ns, fault_end_ns, targets, is_instant, mutation
        )
        if isinstance(mutation, CustomFault):  # it lasts at least until its `apply` has returned
            returns = (event for event in trace.of_kind(FAULT_APPLIED) if event.event == mutation.applied_event())
            returned_ns = next((event.at_ns for event in returns), span.end_ns)
            span = span._replace(end_ns=max(span.end_ns, returned_ns), is_instant=False)
        faults.append(span)
    return faults


def _targets(mutation: Mapping[str, Any], test_peer: str | None) -> tuple[str, ...]:
    if "peer" in mutation:
        return (mutation["peer"],)
    if "peers_a" in mutation:
        return tuple(min(mutation["peers_a"], mutation["peers_b"], key=len))
    links = [(link["from"], link["to"]) for link in mutation.get("links", ())]
    link_ends = dict.fromkeys(peer for link in links for peer in link if peer != test_peer)
    return tuple([peer for peer in link_ends if all(peer in link for link in links)])
