"""Workloads for `world.check_workload`, and the names for writing your own.

Example:
    >>> @sim.test(sim.system(db=sim.etcd(replicas=3)))
    ... def test_register(world):
    ...     world.check_workload(sim.workloads.Register(), client=Etcd)
"""

from simharness.services.guest.workloads.availability import Availability as Availability
from simharness.services.guest.workloads.calls import Call as Call
from simharness.services.guest.workloads.calls import Refused as Refused
from simharness.services.guest.workloads.calls import action as action
from simharness.services.guest.workloads.list_append import ListAppend as ListAppend
from simharness.services.guest.workloads.locks import Lock as Lock
from simharness.services.guest.workloads.queues import Queue as Queue
from simharness.services.guest.workloads.recording_client import RecordingClient as RecordingClient
from simharness.services.guest.workloads.register import Register as Register
from simharness.services.guest.workloads.sets import Set as Set
from simharness.services.guest.workloads.status import Status as Status
from simharness.services.guest.workloads.watch import Watch as Watch
from simharness.services.guest.workloads.workload import Workload as Workload
