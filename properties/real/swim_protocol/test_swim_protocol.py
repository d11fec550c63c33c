"""swim-protocol keeps the status of each member in sync, and probes through other members before it suspects one.

https://icgood.github.io/swim-protocol/
"""

import pytest

from simharness.systems.swim import membership

# The two bugs in findings/ can fail any property with an outage. With `--all-patches`, every property must pass.
pytestmark = pytest.mark.xfail(raises=AssertionError, strict=False, reason="findings/")

MEMBER = membership.Member("program", config={"entry": "member:main"}, settle_ms=40_000, tolerated_outage_ms=1_000)

# The library has no incarnation numbers.
TestSwimProtocol = membership.properties(MEMBER, without=[membership.GossipFlap])
