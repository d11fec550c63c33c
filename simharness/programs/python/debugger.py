"""Opens a debugger in a program at a virtual time, on the terminal from which the run was started."""

import os
import pdb  # noqa: T100  # that is what it is for
import sys
from pathlib import Path


class _LineDebugger(pdb.Pdb):
    """Stops at lines only. From Python 3.13 on, `set_trace` stops at the next instruction, also in a skipped module."""

    set_stepinstr = pdb.Pdb.set_step


def stop_in_program() -> None:
    """Stop at the next line of the program or of an installed package. The standard library is skipped."""
    terminal = Path(os.ctermid())
    skipped = [pattern for name in sorted(sys.stdlib_module_names) for pattern in (name, f"{name}.*")]
    debugger = _LineDebugger(stdin=terminal.open(), stdout=terminal.open("w"), skip=["simharness.*", *skipped])
    debugger.set_trace(sys._getframe(1))
