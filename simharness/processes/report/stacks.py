"""Read the stack dumps of Go, the JVM and Python, and shorten each stack to the calls that say where it waits."""

import re
import sysconfig
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import PurePosixPath
from typing import Final, NamedTuple

from simharness.processes.tracer.shared.protocol import StackDump
from simharness.support.own_package import is_harness_file

_GO_HEADER: Final = re.compile(r"goroutine \d+ .*?\[([^],]*).*\]:")
_GO_FRAME: Final = re.compile(r"^(?!created by )(\S+)\(.*\)\n\t(\S+:\d+)", re.MULTILINE)
_GO_RUNTIME: Final = re.compile(r"runtime[./]|internal/|\S*\.runtime_")
_GO_LIBRARY: Final = re.compile(
    r"(bufio|compress|context|crypto|database|encoding|io|log|net|os|reflect|sync|syscall|time)[./]"
)
_JVM_HEADER: Final = re.compile(r'"(.*)" .*\n\s+java\.lang\.Thread\.State: (\w+)')
_JVM_FRAME: Final = re.compile(r"^\tat (\S+?)\((?:.*/)?(.*)\)$", re.MULTILINE)
_JVM_LIBRARY: Final = ("java.", "javax.", "jdk.", "sun.")
_PYTHON_FRAME: Final = re.compile(r'^  File "(.*)", line (\S+) in (.*)$', re.MULTILINE)
_LOCK_STATES: Final = ("semacquire", "sync.Mutex", "sync.RWMutex", "sync.WaitGroup", "chan send", "BLOCKED")


class Stack(NamedTuple):
    """Where one thread, goroutine or task waits."""

    calls: tuple[str, ...]
    """The innermost comes first. Of the standard library, only the function in which it waits is left."""
    thread: str
    """Such as `goroutine [select]`."""
    is_own: bool = True
    """Whether it has any code outside the standard library."""

    @property
    def waits_for_lock(self) -> bool:
        """Whether it waits for another thread, and not for input. That is rare in a healthy server."""
        return any(f"[{state}" in self.thread for state in _LOCK_STATES)


class _Frame(NamedTuple):
    text: str
    is_library: bool


def stacks_in(dump: StackDump) -> Iterator[Stack]:
    """Yield the stacks of a dump, without those of the runtime's own threads."""
    for block in dump.text.split("\n\n"):
        if dump.runtime == "go" and (header := _GO_HEADER.search(block)):
            frames = [
                _frame(function.rpartition("/")[2], place, is_library=bool(_GO_LIBRARY.match(function)))
                for function, place in _GO_FRAME.findall(block)
                if not _GO_RUNTIME.match(function)
            ]
            yield from _stack(frames, f"goroutine [{header[1]}]")
        elif dump.runtime == "jvm" and (header := _JVM_HEADER.search(block)):
            frames = [
                _frame(".".join(method.split(".")[-2:]), place, is_library=method.startswith(_JVM_LIBRARY))
                for method, place in _JVM_FRAME.findall(block)
            ]
            yield from _stack(frames, f'thread "{header[1]}" [{header[2]}]')
        elif dump.runtime == "python":
            frames = [
                _frame(function, f"{file}:{line}", is_library=_is_standard_library(file))
                for file, line, function in _PYTHON_FRAME.findall(block)
                if not is_harness_file(file)
            ]
            yield from _stack(frames, "thread")
            tasks = [line.removeprefix("task ") for line in block.splitlines() if line.startswith("task ")]
            yield from [Stack((task,), "task") for task in tasks]


def _frame(function: str, place: str, *, is_library: bool) -> _Frame:
    return _Frame(f"{function} ({PurePosixPath(place).name})", is_library)


def _is_standard_library(file: str) -> bool:
    return file.startswith(("<frozen", sysconfig.get_path("stdlib"))) and "-packages/" not in file


def _stack(frames: Sequence[_Frame], thread: str) -> Iterator[Stack]:
    if own := [frame.text for frame in frames if not frame.is_library]:
        library_call = [frame.text for frame in takewhile(lambda frame: frame.is_library, frames)][-1:]
        yield Stack((*library_call, *own), thread)
    elif frames:
        yield Stack(tuple([frame.text for frame in frames]), thread, is_own=False)
