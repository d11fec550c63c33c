"""Features of the real machine that `simharness doctor` tries, although executables run without them."""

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
from simharness.processes.tracer.calls.shared_memory import new_segment
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.requirements import Requirement, expect


def _be_denied_a_write() -> None:
    with tempfile.TemporaryFile() as file:
        confinement.restrict_writes(())
        try:
            os.open(f"/proc/self/fd/{file.fileno()}", os.O_WRONLY)
        except PermissionError:
            return
    raise failure(errno.ENOSYS)


def _listen_to_calls() -> None:
    from simharness.processes.program.guest import sandbox  # noqa: PLC0415  # the import installs signal handlers

    expect(sandbox.pass_calls_to_engine(sys.stdout.fileno()) is not None)


def _run_a_temporary_file() -> None:
    with tempfile.TemporaryDirectory() as directory:
        script = Path(directory, "script")
        script.write_text("#!/bin/sh\n", "ascii")
        script.chmod(0o700)
        subprocess.run([script], check=True)  # noqa: S603  # an empty script


def _write_to_the_cache() -> None:
    cache = Path(".simharness")
    tempfile.TemporaryFile(dir=cache if cache.exists() else cache.parent).close()


_CPUID: Final = Requirement(
    "CPUID faulting",
    lambda: system_call("arch_prctl", ARCH_SET_CPUID, 0),
    "the instruction `rdrand` stays random, so a run of a program that uses it may not repeat. Few programs do",
    "It depends on the processor and the hypervisor",
)
OPTIONAL: Final = (
    *([_CPUID] if "arch_prctl" in confinement.NUMBERS else []),
    Requirement(
        "Landlock",
        _be_denied_a_write,
        "only the simulator keeps peers from changing real files, and the kernel does not",
        "Use Linux 5.19 or newer, with Landlock enabled",
    ),
    Requirement(
        "seccomp notifications",
        _listen_to_calls,
        "in Python programs, file changes are not sites, and C code is less confined. Executables are not affected",
        "Use Linux 5.7 or newer, kernel.yama.ptrace_scope below 2, and in WSL no mirrored networking",
    ),
    Requirement(
        "System V memory",
        lambda: new_segment(1),
        "servers that call `shmget`, such as PostgreSQL, cannot start",
        "Use a kernel with CONFIG_SYSVIPC, and check kernel.shmmni",
        "Let the sandbox allow that call",
    ),
    Requirement(
        "temporary directory",
        _run_a_temporary_file,
        "a peer cannot run a program or load a library from its own disk",
        "Set TMPDIR to a writable directory that is not mounted with `noexec`",
    ),
    Requirement(
        "working directory",
        _write_to_the_cache,
        "`.simharness` cannot be written here. It holds failures, bundles and the results of `setup`",
        "Run in a writable directory",
    ),
)
