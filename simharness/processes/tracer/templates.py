"""Fork the first process of each machine from a template, to save Python's start-up time.

A template is a traced Python process that has run up to a `fork` call (`shared/guest_script.py`).
For each new machine, the tracer rewinds the template and repeats that call.
"""

import os

from simharness.processes.tracer.calls.processes import fork_template
from simharness.processes.tracer.machine import ExecutableMachine
from simharness.processes.tracer.ptrace import ThreadEndedError
from simharness.processes.tracer.shared.protocol import Template
from simharness.processes.tracer.snapshots.parking import park, prepare_to_park, unpark
from simharness.processes.tracer.threads import Process, Thread


class ReadyTemplate:
    """A template that has reached its `fork`.

    Between uses the template is *parked*: idle and detached from ptrace. The tracer's own forks,
    which continue from snapshots, can therefore use it too. Each use is a successful `wake`
    followed by `copy_into`, which parks the template again.
    """

    def __init__(self, thread: Thread) -> None:
        self._thread = thread
        self.machine = thread.machine
        self._registers_at_fork: list[int] = thread.registers[:]
        self._owner_pid = os.getpid()
        prepare_to_park(thread)
        park(thread)

    def is_reusable_as(self, wanted: Template) -> bool:
        """Return whether this template is equivalent to one newly started for `wanted`."""
        recorder = self.machine.files.recorder
        return (
            # A mismatch means that this is the fallback for a failed template, whose inputs are
            # unknown.
            self.machine.start.template == wanted
            and wanted.measured_packages is None  # only the first engine gets the coverage of the imports
            and recorder is not None
            and recorder.is_current()
        )

    def wake(self) -> bool:
        """Attach to the template. Return False if it has died, for example by eviction from the cache."""
        try:
            unpark(self._thread)
        except (OSError, ThreadEndedError):
            return False
        return True

    def copy_into(self, machine: ExecutableMachine) -> Process:
        """Fork the first process of `machine`. Every fork starts with identical memory."""
        self._thread.rewind(self._registers_at_fork)
        os.sched_setaffinity(self._thread.tid, os.sched_getaffinity(0))
        child = fork_template(self._thread, machine)
        park(self._thread)
        return child.process

    def close(self) -> None:
        """Stop using the template. It is killed if this tracer has started it."""
        if self._owner_pid != os.getpid() or not self.wake():
            self.machine.processes.forget_all()
        self.machine.close()
