"""Runs pytest, and writes the cost of each example as JSON: `python timed_search.py FILE OPTION...`.

It imports no other benchmark, so that the Python of an older commit can run it too.
"""

import ctypes
import json
import os
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path


def family_clock() -> Callable[[], float]:
    """Return a clock of the processor seconds of this process and of all its later descendants.

    `/proc` would miss a process whose parent never waits for it.
    """
    perf_event_open = {"x86_64": 298, "aarch64": 241}[os.uname().machine]
    software, task_clock = 1, 1
    inherit = 2 | 32  # with `exclude_kernel` it needs no privilege, and a clock still counts the time in the kernel
    attributes = ctypes.create_string_buffer(struct.pack("IIQQQQQ", software, 128, task_clock, 0, 0, 0, inherit), 128)
    descriptor = ctypes.CDLL(None).syscall(perf_event_open, attributes, 0, -1, -1, 0)
    if descriptor < 0:
        sys.exit("perf_event_open is denied. Run this as root, or set kernel.perf_event_paranoid=2")
    return lambda: struct.unpack("Q", os.read(descriptor, 8))[0] / 1e9


def family_resources(root_pid: int) -> dict[str, int]:
    """Return the processes, descriptors and proportional memory of a process and its descendants."""
    family, used = [root_pid], {"processes": 0, "descriptors": 0, "memory_kib": 0}
    for pid in family:
        folder = Path(f"/proc/{pid}")
        try:
            family += [int(child) for file in folder.glob("task/*/children") for child in file.read_text().split()]
            used["descriptors"] += len(list(folder.joinpath("fd").iterdir()))
            used["memory_kib"] += int(folder.joinpath("smaps_rollup").read_text().partition("Pss:")[2].split()[0])
        except (OSError, IndexError):  # it has ended
            continue
        used["processes"] += 1
    return used


def resources() -> dict[str, int]:
    """Return the `family_resources` of this process, and its disk usage."""
    used = family_resources(os.getpid())
    sizes = subprocess.run(["du", "-skc", ".", tempfile.gettempdir()], check=False, capture_output=True).stdout
    return used | {"disk_kib": int(sizes.split()[-2])}


class Timing:
    """A plugin of pytest that notes the end of each example."""

    def __init__(self) -> None:
        self.clock, self.began = family_clock(), time.monotonic()
        self.examples: list[dict[str, float]] = []
        """Those without a new failure."""
        self.failures: list[tuple[int, str]] = []
        """The number of the example and the kind of each new failure."""
        self.judged_s: list[float] = []
        """The CPU time at the end of each example, whether it has passed or failed."""
        self.found_s = 0.0
        self.reports_s: list[float] = []
        """The CPU time from each new failure until its report."""

    def now(self) -> dict[str, float]:
        return {"processor_s": self.clock(), "real_s": time.monotonic() - self.began}

    def pytest_collection_finish(self) -> None:
        package = "search" if find_spec("simharness.search") else "properties"  # version 0.2
        observer = import_module(f"simharness.{package}.session_options").current().observer
        show, save, report = observer.searching, observer.found, observer.failed

        def searching(*arguments) -> None:
            show(*arguments)
            self.judged_s.append(self.clock())
            self.examples.append(self.now() | (resources() if len(self.examples) % 50 == 49 else {}))

        def found(failure) -> None:
            self.found_s = self.clock()
            self.judged_s.append(self.found_s)
            save(failure)

        def failed(failure) -> None:
            report(failure)
            self.reports_s.append(self.clock() - self.found_s)
            discovery = getattr(failure, "discovery", failure)  # until version 0.3, the failure had these fields
            self.failures.append((discovery.examples, failure.kind))

        observer.searching, observer.found, observer.failed = searching, found, failed


if __name__ == "__main__":
    timing = Timing()
    sys.path.pop(0)  # the benchmarks have names such as `shop`
    import pytest

    status = pytest.main(["-q", "-p", "no:cacheprovider", *sys.argv[2:]], plugins=[timing])
    result = {"status": status, "examples": timing.examples, "failures": timing.failures, "reports_s": timing.reports_s}
    Path(sys.argv[1]).write_text(json.dumps(result | {"judged_s": timing.judged_s} | timing.now()))
