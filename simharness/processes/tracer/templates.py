"""Fork the first process of each machine from a template, to save Python's start-up time.

A template is a traced Python process that has run up to a `fork` call (`shared/guest_script.py`).
For each new machine, the tracer rewinds the template and repeats that call.
"""

import os

from simharness.processes.tracer.abi.fcntl import F_SETFD
from simharness.processes.tracer.calls.processes import fork_template
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import ThreadEndedError
from simharness.processes.tracer.shared.protocol import Template, UnsharedImport
from simharness.processes.tracer.snapshots.guest_calls import call_in
from simharness.processes.tracer.snapshots.open_files import send_descriptors
from simharness.processes.tracer.snapshots.parking import park, prepare_to_park, unpark
from simharness.processes.tracer.threads import INIT_ID, Process, Thread
from simharness.processes.tracer.warm_exec import STANDARD_STREAMS


class ReadyTemplate:
    """A template that has reached its `fork`.

    Between uses the template is *parked*: idle and detached from ptrace. The tracer's own forks,
    which continue from snapshots, can therefore use it too. Each use is a successful `wake`
    followed by `copy_into` or `copy_over`, which parks the template again.
    """

    def __init__(self, machine: Machine, thread: Thread, unshared: tuple[UnsharedImport, ...]) -> None:
        self.machine = machine
        self._thread = thread
        self.unshared = unshared
        """The imports that the template has given up."""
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

    def copy_into(self, machine: Machine) -> Process:
        """Fork the first process of `machine`. Every fork starts with identical memory."""
        process = self._fork(machine).process
        # The inherited ids belong to the template's machine.
        process.group = process.session = INIT_ID
        return process

    def copy_over(self, machine: Machine, thread: Thread) -> None:
        """Replace a program that `execve` has just loaded with a fork, which gets its standard streams and its umask."""
        process = thread.process
        status = process.read_file("status")
        umask = int(status.partition(b"\nUmask:")[2].split()[0], 8)
        streams = [process.copy_descriptor(number) for number in STANDARD_STREAMS]
        self._fork(machine, thread)
        process.call_address = self._thread.process.call_address
        process.vdso_address = self._thread.process.vdso_address
        process.stalls_itself = self._thread.process.stalls_itself

        registers_after_fork: list[int] = thread.registers[:]
        call_in(thread, "umask", umask)
        for number in STANDARD_STREAMS:
            call_in(thread, "close", number)
        send_descriptors(process, streams)
        call_in(thread, "close", len(streams))  # the socket that has received them
        for number in STANDARD_STREAMS:
            call_in(thread, "fcntl", number, F_SETFD, 0)
            os.close(streams[number])
        thread.registers[:] = registers_after_fork
        thread.store_registers()

    def _fork(self, machine: Machine, replaced: Thread | None = None) -> Thread:
        self._thread.rewind(self._registers_at_fork)
        os.sched_setaffinity(self._thread.tid, os.sched_getaffinity(0))
        child = fork_template(machine, self._thread, replaced)
        park(self._thread)
        return child

    def close(self) -> None:
        """Stop using the template. It is killed if this tracer has started it."""
        if self._owner_pid != os.getpid() or not self.wake():
            self.machine.processes.forget_all()
        self.machine.close()
