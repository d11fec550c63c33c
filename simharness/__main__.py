"""The commands `simharness` and `python -m simharness`."""

import os
import signal
import sys

_ON_WINDOWS = (
    "simharness does not run on Windows itself. All of it runs in WSL 2: "
    "run `wsl --install`, install simharness there, and run `simharness doctor`\n"
)


def main() -> int:
    """Run a command, and return its exit code.

    Until the command installs its own handlers, a signal ends the process immediately. That is safe
    because nothing has been written yet, and it avoids a traceback from the middle of an import.
    """
    if sys.platform == "win32":  # it lacks signals and modules that each command imports
        sys.stderr.write(_ON_WINDOWS)
        return 2
    exit_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handled = [number for number in exit_signals if signal.getsignal(number) != signal.SIG_IGN]
    for number in handled:
        signal.signal(number, _exit_interrupted)
    from simharness.support.process_state import collect_no_more, collect_rarely  # noqa: PLC0415  # fails on Windows

    collect_rarely()
    from simharness.cli.main import main as run  # noqa: PLC0415  # slow to import

    code = run()
    collect_no_more()
    for number in handled:  # the command has finished, so a late signal must not change its exit code
        signal.signal(number, signal.SIG_IGN)
    return code


def _exit_interrupted(_number: int, _frame: object) -> None:
    os.write(2, b"interrupted\n")
    os._exit(128 + signal.SIGINT)  # the shell's convention for Ctrl-C


if __name__ == "__main__":
    raise SystemExit(main())
