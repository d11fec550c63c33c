"""The optional features of a Linux machine that `simharness doctor` checks.

Executables run without these features, so a missing feature is only a warning. The mandatory ones
are in `processes/tracer/requirements.py`. Each probe raises `OSError` if its feature is missing.
Probes run in a child process, so they are free to sandbox themselves for good.
"""

import errno
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from simharness.processes.containment import confinement
from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.x86_64 import ARCH_SET_CPUID
from simharness.processes.tracer.ipc import new_segment
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.requirements import Requirement, expect


def _probe_landlock() -> None:
    """Forbid all writes, and check that the kernel really denies one."""
    with tempfile.TemporaryFile() as file:
        confinement.restrict_writes(())
        try:
            os.open(f"/proc/self/fd/{file.fileno()}", os.O_WRONLY)
        except PermissionError:
            return
    raise failure(errno.ENOSYS)


def _probe_seccomp_notifications() -> None:
    from simharness.processes.program.guest import sandbox  # noqa: PLC0415  # the import installs signal handlers

    expect(sandbox.pass_calls_to_engine(sys.stdout.fileno()) is not None)


def _probe_executable_tmpdir() -> None:
    with tempfile.TemporaryDirectory() as directory:
        script = Path(directory, "script")
        script.write_text("#!/bin/sh\n", "ascii")
        script.chmod(0o700)
        subprocess.run([script], check=True)  # noqa: S603  # an empty script


def _probe_output_directory() -> None:
    cache = Path(".simharness")
    tempfile.TemporaryFile(dir=cache if cache.exists() else cache.parent).close()


_CPUID: Final = Requirement(
    name="CPUID faulting",
    attempt=lambda: system_call("arch_prctl", ARCH_SET_CPUID, 0),
    effect="the instruction `rdrand` stays random, so a run of a program that uses it may not repeat. Few programs do",
    remedy="It depends on the processor and the hypervisor",
)
OPTIONAL: Final = (
    *([_CPUID] if "arch_prctl" in confinement.NUMBERS else []),
    Requirement(
        name="Landlock",
        attempt=_probe_landlock,
        effect="only the simulator keeps peers from changing real files, and the kernel does not",
        remedy="Use Linux 5.19 or newer, with Landlock enabled",
    ),
    Requirement(
        name="seccomp notifications",
        attempt=_probe_seccomp_notifications,
        effect="in Python programs, file changes are not sites, and C code is less confined. Executables are not affected",
        remedy="Use Linux 5.7 or newer, kernel.yama.ptrace_scope below 2, and in WSL no mirrored networking",
    ),
    Requirement(
        name="System V memory",
        attempt=lambda: new_segment(1),
        effect="servers that call `shmget`, such as PostgreSQL, cannot start",
        remedy="Use a kernel with CONFIG_SYSVIPC, and check kernel.shmmni",
        remedy_if_denied="Let the sandbox allow that call",
    ),
    Requirement(
        name="temporary directory",
        attempt=_probe_executable_tmpdir,
        effect="a peer cannot run a program or load a library from its own disk",
        remedy="Set TMPDIR to a writable directory that is not mounted with `noexec`",
    ),
    Requirement(
        name="working directory",
        attempt=_probe_output_directory,
        effect="`.simharness` cannot be written here. It holds failures, bundles and the results of `setup`",
        remedy="Run in a writable directory",
    ),
)
