"""The npm package `swim` detects failed members, and does not accuse healthy ones.

https://github.com/mrhooray/swim-js
"""

from dataclasses import replace

import pytest

import simharness as sim
from simharness.systems.swim import membership


def swim_member(**env):
    config = {"command": ["node", "member.js"], "directory": ".", "env": env}
    return membership.Member("executable", config=config, settle_ms=15_000, tolerated_outage_ms=250, dead_is_final=True)


def behind_relay(*, egress_bps, max_datagram_bytes):
    member = swim_member(META_BYTES="1100", MAX_DATAGRAM_BYTES=str(max_datagram_bytes))
    return replace(member, via=sim.strategies.relays(egress_bps=egress_bps, queue_bytes=524_288))


def fails(assertion, reason):
    return pytest.mark.xfail(raises=pytest.RaisesExc(AssertionError, match=assertion), reason=reason, strict=True)


# As in the library's defaults, the suspicion timeout is shorter than the probe interval.
TestSwim = membership.properties(swim_member(SUSPECT_TIMEOUT_MS="900"), without=[membership.GossipFlap])


@fails("peer_detected_dead_within", "findings/probes_restart_suspicion_timer")
class LongSuspicionTimeout(membership.LastSurvivor):
    member = swim_member()


@fails("all_alive", "layer A: probes wait behind gossip at the relay")
class LargeMessages(membership.NoHeadOfLineBlocking):
    member = behind_relay(egress_bps=15_000, max_datagram_bytes=9_800)


class CappedMessages(membership.NoHeadOfLineBlocking):
    member = behind_relay(egress_bps=15_000, max_datagram_bytes=1_400)


class WideRelay(membership.NoHeadOfLineBlocking):
    member = behind_relay(egress_bps=1_000_000, max_datagram_bytes=9_800)


class GossipFlap(membership.GossipFlap):
    member = swim_member()


@fails("incarnation_rules_hold", "layer B, planted in member.js")
class RefutesStaleRumours(membership.GossipFlap):
    member = swim_member(REFUTE_STALE_RUMOURS="1")
