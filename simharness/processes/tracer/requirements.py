"""Probe the host for the kernel features that the tracer needs.

Each probe tries its feature in a child process. The tracer runs the probes when it starts and stops
at the first failure, whereas `simharness doctor` lists all failures.
"""

import errno
import os
import signal
from collections.abc import Callable
from typing import Final, NamedTuple

from simharness.processes.containment import confinement
from simharness.processes.net.errors import failure
from simharness.processes.tracer import instructions
from simharness.processes.tracer.abi.personality import ADDR_NO_RANDOMIZE
from simharness.processes.tracer.abi.seccomp import SECCOMP_FILTER_FLAG_SPEC_ALLOW
from simharness.processes.tracer.abi.wait import WALL
from simharness.processes.tracer.ptrace import Tracee, Tracees, seize, system_call

_DOCKER_REMEDY: Final = "In Docker, run with `--security-opt seccomp=unconfined`"
_EMULATOR_REMEDY: Final = "Rosetta and QEMU lack it, so use a container or Python that is built for the real processor"


class Requirement(NamedTuple):
    """One feature of the real machine."""

    name: str
    attempt: Callable[[], object]
    """Uses the feature, or raises `OSError`. It runs in a child, so it may change its process."""
    effect: str
    """What a failure means for the user."""
    remedy: str
    remedy_if_denied: str = ""
    """Replaces `remedy` if the machine has the feature, and forbids it."""

    def problem(self) -> str:
        """Try the feature. Return what is wrong and how to fix it, or an empty string if it works."""
        error = _error_in_child(self.attempt)
        return self.describe(error) if error else ""

    def describe(self, error: int | None) -> str:
        """Return the message for a failure with this error number."""
        is_denied = error in {errno.EPERM, errno.EACCES}
        remedy = self.remedy_if_denied if is_denied and self.remedy_if_denied else self.remedy
        return f"{self.effect}. {remedy}"


def _error_in_child(attempt: Callable[[], object]) -> int:
    """Run `attempt` in a forked child, and return the errno of its failure, or 0."""
    previous_handler = signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, Linux drops the status
    try:
        if not (pid := os.fork()):
            error = errno.EINVAL
            try:
                attempt()
                error = 0
            except OSError as os_error:
                error = os_error.errno or error
            finally:
                os._exit(error)
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    finally:
        signal.signal(signal.SIGCHLD, previous_handler)
    return status if status >= 0 else errno.EPERM  # some sandboxes kill the caller of a forbidden call


def expect(has_worked: object) -> None:
    """Raise ENOSYS unless `has_worked`. This is for probes whose failure has no errno."""
    if not has_worked:
        raise failure(errno.ENOSYS)


def _trace_a_child() -> None:
    never_readable, writer = os.pipe()
    if not (pid := os.fork()):
        os.close(writer)
        os._exit(len(os.read(never_readable, 1)))  # it returns if the parent is killed
    try:
        seize(pid)
        os.waitpid(pid, WALL)
        tracee = Tracee(Tracees(), pid, os.open(f"/proc/{pid}/mem", os.O_RDWR))
        tracee.load_registers()
        expect(any(tracee.registers))  # Rosetta lets a tracer attach, but not read registers
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, WALL)


def fix_addresses() -> None:
    """Disable address space layout randomisation for all programs that this process starts."""
    system_call("personality", ADDR_NO_RANDOMIZE)


def _copy_a_descriptor() -> None:
    pidfd = system_call("pidfd_open", os.getpid())
    system_call("pidfd_getfd", pidfd, pidfd)


def _tracer_requirement(
    name: str, attempt: Callable[[], object], remedy: str, if_denied: str = _DOCKER_REMEDY
) -> Requirement:
    return Requirement(name, attempt, f"executables need {name}, which fails here", remedy, if_denied)


PTRACE: Final = _tracer_requirement(
    "ptrace",
    _trace_a_child,
    _EMULATOR_REMEDY,
    f"{_DOCKER_REMEDY}; elsewhere set kernel.yama.ptrace_scope to 1, and use no debugger that follows children",
)
REQUIRED: Final = (
    PTRACE,
    _tracer_requirement(
        "seccomp",
        lambda: expect(confinement.install_filter([], SECCOMP_FILTER_FLAG_SPEC_ALLOW) == 0),
        f"{_EMULATOR_REMEDY}. A sandbox must allow further filters",
    ),
    _tracer_requirement("personality", fix_addresses, _DOCKER_REMEDY),
    _tracer_requirement("pidfd_getfd", _copy_a_descriptor, "Use Linux 5.6 or newer"),
    _tracer_requirement(
        "PR_SET_TSC", instructions.trap_counter, f"On arm64, use Linux 6.12 or newer. {_EMULATOR_REMEDY}"
    ),
)
"""Without one of these, no executable runs."""
