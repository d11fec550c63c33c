"""The operations on a stopped thread (`ptrace(2)`)."""

import ctypes
import errno
import os
import struct
from contextlib import suppress
from typing import Any, Final

from simharness.processes.net.errors import failure
from simharness.processes.traced.abi.x86_64 import (
    ARGUMENTS,
    CALL_LENGTH,
    CALL_NUMBERS,
    INSTRUCTION,
    NUMBER,
    REGISTERS,
    RESULT,
)

LIBC: Final = ctypes.CDLL(None, use_errno=True)
_ptrace: Final = LIBC.ptrace
_ptrace.argtypes, _ptrace.restype = [ctypes.c_long] * 4, ctypes.c_long
_syscall: Final = LIBC["syscall"]
_syscall.argtypes, _syscall.restype = [ctypes.c_long] * 5, ctypes.c_long

_CONTINUE, _STEP, _GET_REGISTERS, _SET_REGISTERS, _TO_EXIT = 7, 9, 12, 13, 24
_GET_MESSAGE, _GET_SIGNAL, _SET_SIGNAL, _SEIZE, _INTERRUPT = 0x4201, 0x4202, 0x4203, 0x4206, 0x4207
_OPTIONS: Final = 0x10009F
"""Trace fork, vfork, clone, exec and seccomp, mark the stops of calls, and kill all guests when the tracer ends."""
_ALL_CHILDREN: Final = 0x40000000
_STOPPED: Final = 0x7F

CALL_STOP, EXIT_STOP, EXEC_STOP, INTERRUPT_STOP = 0x705, 0x85, 0x405, 0x8005
"""Why a thread has stopped: before a call, after a call, in a new program, on request. Below 65 it is a signal."""
RESTART, RESTART_ALWAYS, RESTART_WITHOUT_HANDLER, _RESTART_BLOCK = -512, -513, -514, -516
"""Results that make the kernel restart a call, or fail it with EINTR. `RESTART` follows SA_RESTART of the signal's handler."""
SIGNAL_INFO_BYTES: Final = 128
_PAGE: Final = 4096
_PAIR: Final = struct.Struct("qq")


class ThreadEndedError(Exception):
    """The thread that was running has ended."""


def system_call(name: str, first: int = 0, second: int = 0, third: int = 0, fourth: int = 0) -> int:
    """Make a call in the tracer itself. A Python that is built for old systems, as that of conda is, lacks `os.pidfd_open`.

    Raises:
        OSError: If it fails.
    """
    result: int = _syscall(CALL_NUMBERS[name], first, second, third, fourth)
    if result == -1:
        raise failure(ctypes.get_errno())
    return result


def seize(pid: int) -> None:
    """Trace a child, and make it stop.

    Raises:
        OSError: If that is not allowed.
    """
    if _ptrace(_SEIZE, pid, 0, _OPTIONS) or _ptrace(_INTERRUPT, pid, 0, 0):
        raise failure(ctypes.get_errno())


class Tracees:
    """All threads of the tracer, by their real ids."""

    def __init__(self) -> None:
        self.by_tid: dict[int, Tracee] = {}
        self._early: dict[int, None] = {}
        """New threads whose first stop came before their parent's."""

    def next_stop(self) -> tuple[int, int]:
        """Wait for any thread. Return its id and why it has stopped, or 0 if it has ended.

        Waiting for one thread could hang: the end of a main thread is reported only after those of the others.
        """
        tid, status = os.waitpid(-1, _ALL_CHILDREN)
        if status & 0xFF == _STOPPED:
            if tid not in self.by_tid:
                self._early[tid] = None
            return tid, status >> 8
        if (tracee := self.by_tid.pop(tid, None)) is not None:  # else it is a zombie whose parent has ended
            tracee.has_ended = True
            tracee.on_end(status)
        return tid, 0

    def wait_for_new(self, tid: int) -> None:
        """Wait for the first stop of a new thread."""
        while tid not in self._early:
            self.next_stop()
        del self._early[tid]

    def reap_orphans(self) -> None:
        """Remove the zombies whose parents have ended. All other threads are stopped, so nothing else is reported."""
        with suppress(ChildProcessError):
            while os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT | _ALL_CHILDREN):
                self.next_stop()


class Tracee:
    """A thread that runs only inside `resume`, `run` and `attempt`."""

    def __init__(self, tracees: Tracees, tid: int, memory: int) -> None:
        self.tracees, self.tid = tracees, tid
        self.memory = memory
        """A descriptor of `/proc/PID/mem`."""
        self.registers: Any = (ctypes.c_long * REGISTERS)()
        self._address = ctypes.addressof(self.registers)
        self.is_before_call = self.has_ended = False
        tracees.by_tid[tid] = self

    def on_end(self, status: int) -> None:
        """Learn that the thread has ended with this status of `waitpid`."""
        raise NotImplementedError

    # --- memory ------------------------------------------------------------------------------------------------------

    def read(self, address: int, size: int) -> bytes:
        """Return bytes of the guest. All accesses raise EFAULT for a bad address."""
        try:
            return os.pread(self.memory, size, address)
        except OSError:
            raise failure(errno.EFAULT) from None

    def write(self, address: int, data: bytes) -> None:
        """Store bytes in the guest."""
        try:
            os.pwrite(self.memory, data, address)
        except OSError:
            raise failure(errno.EFAULT) from None

    def unpack(self, layout: str, address: int) -> tuple[int, ...]:
        """Return integers of the guest, in the format of `struct`."""
        return struct.unpack(layout, self.read(address, struct.calcsize(layout)))

    def pack(self, layout: str, address: int, *values: int) -> None:
        """Store integers in the guest, unless the pointer is null."""
        if address:
            self.write(address, struct.pack(layout, *values))

    def read_text(self, address: int) -> str:
        """Return a string that ends with a zero byte."""
        text, end, _ = self.read(address, 256).partition(b"\0")
        return os.fsdecode(text if end else self.read(address, _PAGE).partition(b"\0")[0])

    def read_time(self, address: int, unit_ns: int = 1) -> int:
        """Return a `timespec` in nanoseconds, or with `unit_ns` 1000 a `timeval`."""
        seconds, rest = _PAIR.unpack(self.read(address, _PAIR.size))
        if seconds < 0 or not 0 <= rest * unit_ns < 1_000_000_000:  # noqa: PLR2004  # a second
            raise failure(errno.EINVAL)
        return int(seconds * 1_000_000_000 + rest * unit_ns)

    def write_time(self, address: int, time_ns: int, unit_ns: int = 1) -> None:
        """Store what `read_time` reads, unless the pointer is null."""
        if address:
            self.write(address, _PAIR.pack(time_ns // 1_000_000_000, time_ns % 1_000_000_000 // unit_ns))

    # --- running -----------------------------------------------------------------------------------------------------

    def resume(self, signal: int = 0, request: int = _CONTINUE) -> int:
        """Run until the next stop, and return its reason.

        Raises:
            ThreadEndedError: If the thread ends instead.
        """
        _ptrace(request, self.tid, 0, signal)
        while not self.has_ended:
            tid, stop = self.tracees.next_stop()
            if stop == EXEC_STOP and tid != self.tid:  # `execve` gives a thread the id of the main thread
                self._replace(self.tracees.by_tid[tid])
            if stop and tid == self.tid:
                _ptrace(_GET_REGISTERS, tid, 0, self._address)
                self.is_before_call = stop == CALL_STOP
                return stop
        raise ThreadEndedError

    def _replace(self, main: "Tracee") -> None:
        self.tracees.by_tid[main.tid] = self.tracees.by_tid.pop(self.tid)
        self.tid, main.has_ended = main.tid, True
        main.on_end(0)

    def store_registers(self) -> None:
        """Let changes of `registers` take effect."""
        _ptrace(_SET_REGISTERS, self.tid, 0, self._address)

    def finish(self, result: int) -> None:
        """Set the result of the current call. If the kernel has not run it yet, it never does."""
        if self.is_before_call:
            self.registers[NUMBER], self.is_before_call = -1, False
        self.registers[RESULT] = result
        _ptrace(_SET_REGISTERS, self.tid, 0, self._address)

    @property
    def arguments(self) -> list[int]:
        """The six arguments of the current call."""
        return [self.registers[index] for index in ARGUMENTS]

    def _substitute(self, name: str | None, arguments: tuple[int, ...]) -> list[int] | None:
        """Replace the current call. Return the registers as they were, or None if nothing changes."""
        if name is None and not arguments:
            return None
        saved: list[int] = self.registers[:]
        if name is not None:
            self.registers[NUMBER] = CALL_NUMBERS[name]
        for index, value in zip(ARGUMENTS, arguments, strict=False):
            self.registers[index] = value
        self.store_registers()
        return saved

    def _restore(self, saved: list[int] | None, result: int) -> None:
        # The guest relies on a call to keep the registers of its arguments.
        if saved is not None:
            self.registers[:] = saved
        if saved is not None or result != self.registers[RESULT]:
            self.finish(result)

    def enter(self, *arguments: int) -> int:
        """Start the current call with other first arguments, and return the next stop. The registers are not restored."""
        self._substitute(None, arguments)
        return self.resume(0, _TO_EXIT)

    def run(self, *arguments: int, name: str | None = None) -> int:
        """Let the kernel run the current call, with other first arguments or another name, and return its result.

        The call must not block.
        """
        saved = self._substitute(name, arguments)
        stop = self.resume(0, _TO_EXIT)
        assert stop == EXIT_STOP, hex(stop)
        result: int = self.registers[RESULT]
        self._restore(saved, result)
        return result

    def attempt(self, *arguments: int, name: str | None = None) -> int | None:
        """Run a call as `run` does, but return None if it would block.

        With an interrupt pending, each call of Linux completes or gives up at once. When the thread is resumed, the kernel
        restarts the original call or runs a signal handler, by its own rules.
        """
        saved = self._substitute(name, arguments)
        _ptrace(_INTERRUPT, self.tid, 0, 0)
        stop = self.resume()
        assert stop == INTERRUPT_STOP, hex(stop)
        result: int = self.registers[RESULT]
        if result in {-errno.EINTR, _RESTART_BLOCK}:
            result = RESTART_WITHOUT_HANDLER
        self._restore(saved, result)
        return None if RESTART_WITHOUT_HANDLER <= result <= RESTART else result

    def rewind(self, saved: list[int] | None = None) -> None:
        """Go from after a call to the stop before it. No signal may be deliverable, apart from ignored ones, which are dropped."""
        registers = self.registers
        if saved is not None:
            registers[:] = saved
        registers[RESULT], registers[NUMBER] = registers[NUMBER], -1
        registers[INSTRUCTION] -= CALL_LENGTH
        self.store_registers()
        while self.resume() != CALL_STOP:
            pass

    def inject(self, name: str, *arguments: int) -> int:
        """Run another call before the current one, and return its result."""
        result = self.run(*arguments, name=name)
        self.rewind()
        return result

    def step(self) -> None:
        """Run one instruction with the present `registers`."""
        self.store_registers()
        self.resume(0, _STEP)

    def event_message(self) -> int:
        """Return the id of the thread that this one has just created."""
        value = ctypes.c_long()
        _ptrace(_GET_MESSAGE, self.tid, 0, ctypes.addressof(value))
        return value.value

    def signal_info(self) -> bytes:
        """Return the `siginfo_t` of the signal for which the thread has stopped."""
        buffer = ctypes.create_string_buffer(SIGNAL_INFO_BYTES)
        _ptrace(_GET_SIGNAL, self.tid, 0, ctypes.addressof(buffer))
        return buffer.raw

    def set_signal_info(self, info: bytes) -> None:
        """Replace what `signal_info` returns."""
        buffer = ctypes.create_string_buffer(info, SIGNAL_INFO_BYTES)
        _ptrace(_SET_SIGNAL, self.tid, 0, ctypes.addressof(buffer))
