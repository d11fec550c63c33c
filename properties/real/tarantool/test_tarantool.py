"""Tarantool's swim module detects failed members, and takes them back when they recover.

https://www.tarantool.io/en/doc/latest/reference/reference_lua/swim/
"""

from simharness.systems.swim import membership

EVENTS = [
    {"pattern": r"(?P<peer>\S+) is alive", "kind": "SwimTransition", "to": "Alive", "as_peer_id": ["peer"]},
    {"pattern": r"(?P<peer>\S+) is suspected", "kind": "SwimTransition", "to": "Suspect", "as_peer_id": ["peer"]},
    {"pattern": r"(?P<peer>\S+) is dead", "kind": "SwimTransition", "to": "Dead", "as_peer_id": ["peer"]},
    {"pattern": r"my version is (?P<to>\d+)", "kind": "SwimIncarnationBumped"},
]
CONFIG = {"command": ["tarantool", "member.lua"], "files": {"member.lua": "member.lua"}, "log_events": EVENTS}
MEMBER = membership.Member("executable", config=CONFIG, settle_ms=15_000, tolerated_outage_ms=900, suspects_first=True)

TestTarantool = membership.properties(MEMBER)
