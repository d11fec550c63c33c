"""Interleaved rounds, medians, and the processor time and memory of child processes."""

import ctypes
import math
import os
import platform
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.documents import ROOT

_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}


class Scale(NamedTuple):
    """How much work: the real thing, or just enough to see that it runs."""

    tiny: bool = False
    huge: bool = False

    def of(self, full: int, tiny: int) -> int:
        """Return one of the two."""
        return tiny if self.tiny else full


class Spread(NamedTuple):
    """The median of several rounds, with the extremes."""

    middle: float
    low: float
    high: float

    @classmethod
    def over(cls, values: Sequence[float]) -> "Spread":
        """Summarise."""
        return cls(median(values), min(values), max(values))

    def shown(self, unit: str = "x") -> str:
        """Return `median unit (low to high)`."""
        return f"{number(self.middle)}{unit} ({number(self.low)} to {number(self.high)})"


class Row(NamedTuple):
    """One line of the report. `met` is None for a figure without a budget."""

    what: str
    measured: str
    budget: str = ""
    met: bool | None = None

    @classmethod
    def at_least(cls, what: str, spread: Spread, least: float, target: float | None = None, unit: str = "x") -> "Row":
        """Return a row whose median must reach `least`."""
        aim = "" if target is None else f", target {number(target)}{unit}{_hit(spread.middle >= target)}"
        return cls(what, spread.shown(unit), f"at least {number(least)}{unit}{aim}", spread.middle >= least)

    @classmethod
    def at_most(cls, what: str, spread: Spread, most: float, unit: str = "x") -> "Row":
        """Return a row whose median must not exceed `most`."""
        return cls(what, spread.shown(unit), f"at most {number(most)}{unit}", spread.middle <= most)


def _hit(met: bool) -> str:
    return " (reached)" if met else " (not reached)"


def number(value: float) -> str:
    """Return a figure with three significant digits, or with thousands marked."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def cpu_seconds_of(work: Callable[[], object]) -> float:
    """Return the processor seconds of one call: on a shared machine they say more than the clock on the wall."""
    started = time.process_time()
    work()
    return time.process_time() - started


def cpu_seconds_so_far() -> float:
    """Return the CPU seconds of this process and its descendants, since their start. Unlike `cpu_clock`, it needs no permission."""
    times: dict[int, tuple[int, float]] = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # the process has ended
            fields = file.read_text().rpartition(")")[2].split()
            times[int(file.parent.name)] = int(fields[1]), sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    family = {os.getpid()}
    while more := {process for process, (parent, _) in times.items() if parent in family} - family:
        family |= more
    return sum(times[process][1] for process in family)


@contextmanager
def cpu_clock(pid: int) -> Iterator[Callable[[], float]]:
    """Count the CPU seconds of a process and its future descendants, as `perf stat` does; NaN if the kernel forbids it.

    `getrusage` would miss the processes that still run, and those that their parent does not wait for.
    """
    software, size, task_clock, inherit, exclude_kernel = 1, 64, 1, 1 << 1, 1 << 5
    # Unprivileged users need `exclude_kernel`. This clock counts system time regardless.
    attributes = struct.pack("IIQ24xQ16x", software, size, task_clock, inherit | exclude_kernel)
    descriptor = ctypes.CDLL(None).syscall(_PERF_EVENT_OPEN[platform.machine()], attributes, pid, -1, -1, 0)
    if descriptor < 0:
        yield lambda: math.nan
        return
    with os.fdopen(descriptor, "rb", buffering=0) as counter:
        yield lambda: int.from_bytes(counter.read(8), sys.byteorder) / 1e9


def rounds(candidates: Mapping[str, Callable[[], object]], count: int) -> dict[str, list[float]]:
    """Run the candidates in turn, `count` times over, after one round that is not counted; return their seconds."""
    times: dict[str, list[float]] = {name: [] for name in candidates}
    for turn in range(count + 1):
        for name, work in candidates.items():
            seconds = cpu_seconds_of(work)
            if turn:
                times[name].append(seconds)
    return times


def ratio(over: Sequence[float], under: Sequence[float]) -> Spread:
    """Return the spread of round-by-round quotients: what slows the machine for a while slows both sides of a round."""
    return Spread.over([one / other for one, other in zip(over, under, strict=True)])


class Spent(NamedTuple):
    """What a child process used."""

    processor_s: float
    memory_mib: float
    code: int
    output: str


def child(argv: Sequence[str], directory: Path) -> Spent:
    """Run `python argv...` to its end and return what it used."""
    process = subprocess.Popen(
        [sys.executable, *argv],
        cwd=directory,
        env={"PYTHONPATH": str(ROOT), "PATH": os.defpath},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert process.stdout is not None
    with process.stdout as pipe:
        output = pipe.read()
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    return Spent(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, process.returncode, output)
