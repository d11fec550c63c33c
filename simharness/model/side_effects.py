"""Limits what the code of users can do to the process of the simulator (rulings C2, C9)."""

import os
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager, redirect_stdout
from threading import get_ident
from typing import NoReturn


@contextmanager
def side_effects_limited() -> Iterator[None]:
    """Send printed text to standard error, restore the working directory, and let `os._exit` raise `SystemExit`.

    Else a host or a check could end a command or pytest without any output, and with exit code 0.
    """
    real_exit, caller = os._exit, _process_and_thread()

    def exit_or_raise(status: int) -> NoReturn:
        if _process_and_thread() != caller:  # a forked child must end; in another thread, no caller would catch it
            real_exit(status)
        raise SystemExit(status)

    os._exit = exit_or_raise
    try:
        with redirect_stdout(sys.stderr), chdir("."):
            yield
    finally:
        os._exit = real_exit


def _process_and_thread() -> tuple[int, int]:
    return os.getpid(), get_ident()
