"""The interface between a host and the simulator: actions, messages, timers, the disk and random numbers.

Example:
    >>> from simharness.host import Send
    >>> ping = Send("b", {"type": "ping"})
"""

from simharness.simulator.disk.interface import Disk as Disk
from simharness.simulator.disk.interface import DiskFullError as DiskFullError
from simharness.simulator.disk.interface import SyncFailedError as SyncFailedError
from simharness.simulator.disk.interface import append as append
from simharness.simulator.disk.interface import write_atomically as write_atomically
from simharness.simulator.hosts.host import Action as Action
from simharness.simulator.hosts.host import Answer as Answer
from simharness.simulator.hosts.host import Clock as Clock
from simharness.simulator.hosts.host import Command as Command
from simharness.simulator.hosts.host import Halt as Halt
from simharness.simulator.hosts.host import Host as Host
from simharness.simulator.hosts.host import HostContext as HostContext
from simharness.simulator.hosts.host import HostMessage as HostMessage
from simharness.simulator.hosts.host import Received as Received
from simharness.simulator.hosts.host import RecordEvent as RecordEvent
from simharness.simulator.hosts.host import ScheduleTimer as ScheduleTimer
from simharness.simulator.hosts.host import Send as Send
from simharness.simulator.hosts.host import SendFailed as SendFailed
from simharness.simulator.hosts.host import SlowedDown as SlowedDown
from simharness.simulator.hosts.host import TimerFired as TimerFired
from simharness.simulator.hosts.node import Timer as Timer
from simharness.simulator.rng.streams import HostRng as HostRng
from simharness.simulator.rng.streams import Stream as Stream
from simharness.simulator.scenario.faults.notices import ProcessExited as ProcessExited
from simharness.simulator.scenario.faults.notices import TerminationRequested as TerminationRequested
from simharness.simulator.scenario.faults.notices import WorkerExited as WorkerExited
