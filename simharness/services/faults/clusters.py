"""Recognise a cluster in the baseline of a service test, and list the isolation of its members.

A request that crosses a few services has few fault points, so the search can try a fault at each. The
members of a cluster talk all the time, and single faults at those messages are nearly all alike. A
cluster therefore gets mostly the plans of the nemesis, and its list leaves those messages out.

Whether a system is a cluster is a guess. It changes which faults are tried, and the summary says so.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from simharness.processes.outages import MAX_SHORT_NS
from simharness.processes.shared.interactions import Interaction
from simharness.processes.shared.service_events import FAULTS_BEGAN, TEST_PEER
from simharness.services.faults.block_options import longest_ns
from simharness.services.faults.planned_example import Isolation
from simharness.services.shared.service_table import table_of
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import After, Triggered


def cluster_of(
    visits: Sequence[Interaction], blocks: Sequence[Mapping[str, Any]], scenario: Scenario
) -> tuple[str, ...]:
    """Return the servers of a system whose members talk to each other, or () for any other system.

    Members are replicas of one service, or services with the same command and a common client or server. If
    the test passes `leader`, every service is a member. The servers are the members and the peers that
    they call, such as a coordinator.
    """
    service_of = table_of(scenario).service_by_peer()
    if any(block.get("has_leader") for block in blocks) and len(service_of) > 1:
        return tuple(service_of)

    calls = dict.fromkeys([_caller_and_callee(visit) for visit in visits if visit.peer != visit.other_peer])
    commands = _commands_without_names(scenario)
    exposed = [peer for block in blocks for peer in block["peers"]]

    def are_members(first: str, second: str) -> bool:
        if TEST_PEER in (first, second) or not (first in exposed or second in exposed):
            return False
        has_common_client = any((peer, first) in calls and (peer, second) in calls for peer in commands)
        has_common_server = any((first, peer) in calls and (second, peer) in calls for peer in commands)
        are_alike = commands[first] == commands[second] and (has_common_client or has_common_server)
        return are_alike or service_of[first] == service_of[second]

    member_services = [service_of[peer] for call in calls if are_members(*call) for peer in call]
    members = [peer for peer, service in service_of.items() if service in member_services]
    return tuple([peer for peer in service_of if peer in members or any((member, peer) in calls for member in members)])


def _caller_and_callee(visit: Interaction) -> tuple[str, str]:
    return (visit.other_peer, visit.peer) if visit.site.type == "reply" else (visit.peer, visit.other_peer)


def _commands_without_names(scenario: Scenario) -> dict[str, str]:
    """Return each peer's command without numbers and the names of peers, in which the members of a cluster differ."""
    longest_first = sorted([peer.id for peer in scenario.peers], key=len, reverse=True)
    names = re.compile("|".join([*[rf"\b{re.escape(name)}\b" for name in longest_first], r"\d+"]))
    return {
        peer.id: names.sub("", repr([peer.kind_config.get(key) for key in ("command", "entry", "args")]))
        for peer in scenario.peers
    }


def isolations(cluster: Sequence[str], blocks: Sequence[Mapping[str, Any]]) -> Iterator[Isolation]:
    """Yield, for each block, the isolation of each member. With five or more, also yield minorities that are split off."""
    for index, block in enumerate(blocks):
        members = [peer for peer in cluster if peer in block["peers"]]
        if Partition.kind not in block["faults"]:
            continue
        duration_ns = min(MAX_SHORT_NS, longest_ns(block, "duration_ms"))
        minority_size = max(1, (len(members) - 1) // 2)
        for size in dict.fromkeys((1, minority_size)):
            for first in range(len(members)):
                near = (members * 2)[first : first + size]
                far = tuple([peer for peer in cluster if peer not in near])
                yield Isolation(tuple(near), far, index, duration_ns)


def faults_for_isolation(isolation: Isolation) -> tuple[Triggered, ...]:
    """Return the partition at the start of the block, and its heal."""
    nth = isolation.block + 1
    cut = Partition(at_ns=0, peers_a=isolation.near, peers_b=isolation.far)
    return (
        Triggered(after=After(event=FAULTS_BEGAN, nth=nth), mutation=cut),
        Triggered(after=After(event=FAULTS_BEGAN, nth=nth, delay_ns=isolation.duration_ns), mutation=Heal(at_ns=0)),
    )
