"""Find the processes that a command has left, by a mark that each of them inherits."""

import signal
import time
from pathlib import Path

PATIENCE_S = 60
MARK = "SIMHARNESS_TEST_MARK"
SIGNALS = [
    number
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL, signal.SIGHUP)
    if signal.getsignal(number) is not signal.SIG_IGN  # as SIGHUP is below nohup, and in whatever that starts
]


def marked(mark: str) -> list[int]:
    """Return every process that has the mark in its environment: children and their children inherit it."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                if mark.encode() in entry.joinpath("environ").read_bytes():
                    found.append(int(entry.name))
            except OSError:
                continue  # it has ended meanwhile, or is a zombie
    return found


def wait_until(mark: str, low: int, high: int) -> int:
    """Wait until the number of marked processes lies in a range; return it."""
    give_up = time.monotonic() + PATIENCE_S
    while not low <= (number := len(marked(mark))) <= high and time.monotonic() < give_up:
        time.sleep(0.02)
    return number
