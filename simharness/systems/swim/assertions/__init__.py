"""Assertions about membership protocols and pipeline stages (specification, §10.1).

They judge the bundled SWIM, and any other peer that records the events in `events.py`.

Each assertion is a frozen set of parameters, declared in a scenario or a property. For each run it
creates a `Checker`, which reads events and state snapshots until it reaches a verdict. Methods such
as `each_peer` return templates for properties, whose peers and duration vary between examples.

Failure reports quote the first paragraph of an assertion's docstring.

Example:
    >>> from simharness.systems.swim.assertions import NoFlapWhileProbesOk
    >>> for_one = NoFlapWhileProbesOk(peer="a", window_start_ns=0, window_end_ns=10**9)
    >>> for_all = NoFlapWhileProbesOk.each_peer()
"""

from simharness.systems.swim.assertions.alive import AllAliveAt, AllAliveThroughout
from simharness.systems.swim.assertions.convergence import ConvergenceAfter, PeerDetectedDeadWithin
from simharness.systems.swim.assertions.incarnation import SelfIncarnationBounded
from simharness.systems.swim.assertions.model import SwimRulesHold
from simharness.systems.swim.assertions.probes import NoDeadWhenProbesOk, NoFlapWhileProbesOk
from simharness.systems.swim.assertions.resurrection import DeadPeerResurrectsWithin
from simharness.systems.swim.assertions.stages import NameResolvesWithin, WorkerAliveThroughout

__all__ = [
    "AllAliveAt",
    "AllAliveThroughout",
    "ConvergenceAfter",
    "DeadPeerResurrectsWithin",
    "NameResolvesWithin",
    "NoDeadWhenProbesOk",
    "NoFlapWhileProbesOk",
    "PeerDetectedDeadWithin",
    "SelfIncarnationBounded",
    "SwimRulesHold",
    "WorkerAliveThroughout",
]
