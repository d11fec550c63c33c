"""The commands `simharness` and `python -m simharness`."""

import os
import signal

from simharness.model.process import collect_no_more, collect_rarely

_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main() -> int:
    """Run a command. A signal that arrives while its modules are loaded ends the process at once: nothing is written yet."""
    handled = [number for number in _ENDING if signal.getsignal(number) != signal.SIG_IGN]
    for number in handled:
        signal.signal(number, _leave)
    collect_rarely()
    from simharness.cli.main import main as run  # noqa: PLC0415  # slow to import

    code = run()
    collect_no_more()
    for number in handled:  # the command is over
        signal.signal(number, signal.SIG_IGN)
    return code


def _leave(_number: int, _frame: object) -> None:
    os.write(2, b"interrupted\n")
    os._exit(130)


if __name__ == "__main__":
    raise SystemExit(main())
