"""Runs the command line below a real seccomp filter, as in a container."""

import errno
import subprocess
import sys
from collections.abc import Sequence
from typing import NamedTuple

from simharness.processes.containment.confinement import (
    FAIL,
    JUMP_IF_EQUAL,
    LOAD,
    NUMBER_AT,
    NUMBERS,
    RETURN,
    Instruction,
    load_argument,
)


class Denial(NamedTuple):
    """Lets a system call fail: always, or only with one of some first arguments."""

    call: str
    error: int = errno.EPERM
    first_arguments: tuple[int, ...] = ()

    def rules(self) -> list[Instruction]:
        """Return its part of the filter."""
        fail = (RETURN, 0, 0, FAIL | self.error)
        tests = [step for value in self.first_arguments for step in ((JUMP_IF_EQUAL, 0, 1, value), fail)]
        body = [load_argument(0), *tests, (LOAD, 0, 0, NUMBER_AT)] if tests else [fail]
        return [(JUMP_IF_EQUAL, 0, len(body), NUMBERS[self.call]), *body]


def run_command(*argv: str, denials: Sequence[Denial] = (), before: str = "") -> subprocess.CompletedProcess[str]:
    """Run `simharness` in a new process, after the Python code `before`."""
    code = f"""
import os, sys
from simharness.processes.containment.confinement import install_filter
assert install_filter({[step for denial in denials for step in denial.rules()]}, 0) == 0
{before}
from simharness.__main__ import main
sys.exit(main())
"""
    return subprocess.run([sys.executable, "-c", code, *argv], capture_output=True, text=True, check=False)
