"""Serf detects failed members, and takes them back when they recover.

https://github.com/hashicorp/serf/blob/master/docs/internals/gossip.html.markdown
"""

from simharness.systems.swim import membership

AGENT = "exec serf agent -node=$PEER -iface=eth0 -retry-join=a -retry-join=b -retry-interval=1s -config-file=serf.json"
EVENTS = [
    {"pattern": r"EventMemberJoin: (?P<peer>\S+)", "kind": "SwimTransition", "to": "Alive"},
    {"pattern": r"EventMemberFailed: (?P<peer>\S+)", "kind": "SwimTransition", "to": "Dead"},
]
CONFIG = {"command": ["sh", "-c", AGENT], "files": {"serf.json": "serf.json"}, "log_events": EVENTS}
MEMBER = membership.Member("executable", config=CONFIG, settle_ms=40_000, tolerated_outage_ms=1_000)

# Serf logs neither its incarnation numbers nor the end of a suspicion.
TestSerf = membership.properties(MEMBER, without=[membership.GossipFlap, membership.OneLinkCut, membership.NoFlap])
