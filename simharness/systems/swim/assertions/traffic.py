"""A check that a join does not make the whole SWIM cluster gossip its registered names again.

Gossip is piggybacked on Ping and Ack messages. The check infers from a message's size whether it
carries a name. The property `JoinCost` builds scenarios that meet the check's preconditions.
"""

from typing import Final

from simharness import CheckResult, Trace, check
from simharness.systems.swim.checks import swim_peers

_ONE_UPDATE_BYTES: Final = 800
"""A Ping or an Ack with one update has about 660 bytes. A name adds more than 300."""


@check(safety=True)
def join_sends_no_names_again(run: Trace) -> CheckResult:
    """After the last peer has joined, each Ping and Ack carries that one update at most, and no name.

    The cluster must have no faults, its gossip must have ended before the join, and the last peer
    must have no names of its own.
    """
    joined_ns = max(peer.kind_config["join_at_ns"] for peer in swim_peers(run.scenario).values())
    if joined_ns == 0:  # All peers start together, so there is no late join to check.
        return CheckResult(0, [])
    probe_messages = [
        sent
        for sent in run.of_kind("MessageSent")
        if sent.at_ns >= joined_ns and sent.event["message_kind"].endswith(("::Ping", "::Ack"))
    ]
    oversized = [sent for sent in probe_messages if sent.event["size"] > _ONE_UPDATE_BYTES]
    return CheckResult(len(probe_messages), oversized)
