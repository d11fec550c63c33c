"""The templates of a tracer, from which the first process of each machine is forked."""

import os

from simharness.processes.tracer.calls.processes import fork_template
from simharness.processes.tracer.machine import ExecutableMachine
from simharness.processes.tracer.ptrace import ThreadEndedError
from simharness.processes.tracer.shared.protocol import Template
from simharness.processes.tracer.snapshots.parking import park, prepare_to_park, unpark
from simharness.processes.tracer.threads import Process, Thread


class ReadyTemplate:
    """A template that has reached its `fork`. It is parked between uses, so that a tracer and its branches can share it."""

    def __init__(self, thread: Thread) -> None:
        self._thread, self.machine = thread, thread.machine
        self._registers: list[int] = thread.registers[:]
        self._owner = os.getpid()
        prepare_to_park(thread)
        park(thread)

    def is_reusable_as(self, wanted: Template) -> bool:
        """Tell whether a new engine would get the same from a new template."""
        recorder = self.machine.files.recorder
        return (
            self.machine.start.template == wanted  # else it replaces one that has failed, whose files are unknown
            and wanted.measured_packages is None  # only the first engine gets the coverage of the imports
            and recorder is not None
            and recorder.is_current()
        )

    def wake(self) -> bool:
        """Prepare for `copy_into`. Return False if the template has ended, as when its tracer has made room for another."""
        try:
            unpark(self._thread)
        except (OSError, ThreadEndedError):
            return False
        return True

    def copy_into(self, machine: ExecutableMachine) -> Process:
        """Return the first process of a machine. Each copy is made by the same call, so all have the same memory."""
        self._thread.rewind(self._registers)
        os.sched_setaffinity(self._thread.tid, os.sched_getaffinity(0))
        child = fork_template(self._thread, machine)
        park(self._thread)
        return child.process

    def close(self) -> None:
        """Stop using the template. It is killed if this tracer has started it."""
        if self._owner != os.getpid() or not self.wake():
            self.machine.processes.forget_all()
        self.machine.close()
