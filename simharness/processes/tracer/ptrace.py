"""A thin layer over `ptrace(2)`: access a stopped thread's registers and memory, and resume it.

A seccomp filter stops a traced thread before each system call that needs a handler. `Tracee` lets
the handler skip, change, run or repeat that call, in the same way on x86-64 and arm64.
`threads.Thread` extends `Tracee` with the state of the simulation.

This code runs for every stop, so it avoids needless calls and allocations.
"""

import ctypes
import errno
import os
import struct
from collections.abc import Sequence
from signal import SIGKILL, SIGTRAP
from typing import TYPE_CHECKING, Any, Final

from simharness.processes.net.errors import failure
from simharness.processes.shared.outside import signal_error
from simharness.processes.tracer.abi import aarch64, x86_64
from simharness.processes.tracer.abi.errno import ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS
from simharness.processes.tracer.abi.limits import PATH_MAX
from simharness.processes.tracer.abi.native import (
    ARGUMENTS,
    CALL_NUMBERS,
    EXTENDED_STATE,
    INSTRUCTION,
    IS_ARM,
    NEXT_ARGUMENTS,
    NEXT_NUMBER,
    NUMBER,
    RESULT,
    SYSCALL,
    Registers,
)
from simharness.processes.tracer.abi.ptrace import (
    PTRACE_CONT,
    PTRACE_DETACH,
    PTRACE_EVENT_EXEC,
    PTRACE_EVENT_SECCOMP,
    PTRACE_EVENT_STOP,
    PTRACE_GETEVENTMSG,
    PTRACE_GETREGSET,
    PTRACE_GETSIGINFO,
    PTRACE_GETSIGMASK,
    PTRACE_INTERRUPT,
    PTRACE_O_EXITKILL,
    PTRACE_O_TRACECLONE,
    PTRACE_O_TRACEEXEC,
    PTRACE_O_TRACEFORK,
    PTRACE_O_TRACESECCOMP,
    PTRACE_O_TRACESYSGOOD,
    PTRACE_O_TRACEVFORK,
    PTRACE_PEEKSIGINFO,
    PTRACE_PEEKSIGINFO_SHARED,
    PTRACE_SEIZE,
    PTRACE_SETREGSET,
    PTRACE_SETSIGINFO,
    PTRACE_SETSIGMASK,
    PTRACE_SINGLESTEP,
    PTRACE_SYSCALL,
    PeekSigInfoArgs,
)
from simharness.processes.tracer.abi.siginfo import SigInfo
from simharness.processes.tracer.abi.socket import IoVec
from simharness.processes.tracer.abi.time import Timespec
from simharness.processes.tracer.abi.wait import WALL
from simharness.support.errors import OutsideError  # noqa: TC001  # it is loaded anyway
from simharness.support.units import NS_PER_S

LIBC: Final = ctypes.CDLL(None, use_errno=True)
_ptrace: Final = LIBC.ptrace
_ptrace.argtypes = [ctypes.c_long] * 4
_ptrace.restype = ctypes.c_long
_quick_ptrace: Final = ctypes.PyDLL(None).ptrace
"""A `ptrace` that takes half the time, for the three requests that every stop needs.

It does not convert arguments, release the GIL or save errno. Integers are passed as C `int`, so an
address must be a `ctypes` pointer.
"""
_syscall: Final = LIBC["syscall"]
_syscall.argtypes = [ctypes.c_long] * 6
_syscall.restype = ctypes.c_long

_OPTIONS: Final = (
    PTRACE_O_TRACESYSGOOD
    | PTRACE_O_TRACEFORK
    | PTRACE_O_TRACEVFORK
    | PTRACE_O_TRACECLONE
    | PTRACE_O_TRACEEXEC
    | PTRACE_O_TRACESECCOMP
    | PTRACE_O_EXITKILL
)

# Why a thread has stopped: the status of `waitpid` without its lowest byte. A reason below NSIG is a signal.
CALL_STOP: Final = SIGTRAP | PTRACE_EVENT_SECCOMP << 8
"""Before a call."""
EXIT_STOP: Final = SIGTRAP | 0x80
"""After a call. PTRACE_O_TRACESYSGOOD sets the bit that tells it from a real SIGTRAP."""
EXEC_STOP: Final = SIGTRAP | PTRACE_EVENT_EXEC << 8
"""In `execve`, once the new program is loaded."""
INTERRUPT_STOP: Final = SIGTRAP | PTRACE_EVENT_STOP << 8
"""On request of the tracer."""
NO_CALL: Final = -1
"""A system call number that makes the kernel neither run nor restart the call."""
_INTERRUPTED: Final = (-errno.EINTR, -ERESTART_RESTARTBLOCK)
_RESTARTS: Final = (-ERESTARTSYS, -ERESTARTNOINTR, -ERESTARTNOHAND)
_SHORT_TEXT_BYTES: Final = 256
"""Most paths are shorter, and a short read is faster."""
_MAX_REGISTER_SET_BYTES: Final = 16_384
"""The largest register set, which includes the AMX matrix registers, takes 11 kB."""
_pack_timespec: Final = struct.Struct("2l").pack
"""A third of all stops read a clock, and this is seven times as fast as `Timespec`."""


class ThreadEndedError(Exception):
    """The thread that was running has ended."""


def system_call(name: str, first: int = 0, second: int = 0, third: int = 0, fourth: int = 0, fifth: int = 0) -> int:
    """Make a raw system call in the tracer itself.

    Some Python builds, such as conda's, lack wrappers like `os.pidfd_open`.

    Raises:
        OSError: If it fails.
    """
    result: int = _syscall(CALL_NUMBERS[name], first, second, third, fourth, fifth)
    if result == -1:
        raise failure(ctypes.get_errno())
    return result


def seize(pid: int) -> None:
    """Trace a child, and make it stop.

    Raises:
        OSError: If that is not allowed.
    """
    _checked_ptrace(PTRACE_SEIZE, pid, 0, _OPTIONS)
    _checked_ptrace(PTRACE_INTERRUPT, pid, 0, 0)


def _checked_ptrace(request: int, tid: int, address: int, data: int) -> int:
    result: int = _ptrace(request, tid, address, data)
    if result == -1:
        raise failure(ctypes.get_errno())
    return result


class Tracees:
    """All traced threads, by their real ids."""

    def __init__(self) -> None:
        self.by_tid: dict[int, Tracee] = {}
        self.outside: OutsideError | None = None
        """Set when a thread gets a signal from outside the simulation."""
        self._new_stopped_tids: dict[int, None] = {}
        """New threads that have stopped, and that `wait_for_new` has not claimed yet.

        A child's first stop can arrive before its parent reports the `clone`.
        """

    def next_stop(self) -> tuple[int, int]:
        """Wait for any thread. Return its id and why it has stopped, or 0 if it has ended.

        Waiting for a specific thread could hang, because Linux reports the death of a main thread
        only after the other threads have been reaped.
        """
        tid, status = os.waitpid(-1, WALL)
        if os.WIFSTOPPED(status):
            if tid not in self.by_tid:
                self._new_stopped_tids[tid] = None
            return tid, status >> 8
        if (tracee := self.by_tid.pop(tid, None)) is not None:
            tracee.has_ended = True
            tracee.on_end(status)
        return tid, 0

    def wait_for_new(self, tid: int) -> None:
        """Wait for the first stop of a new thread."""
        while tid not in self._new_stopped_tids:
            if self.next_stop() == (tid, 0):
                raise signal_error("a new process of a peer", SIGKILL)
        del self._new_stopped_tids[tid]


class _RegisterAccess:
    """The registers of a stopped thread."""

    def __init__(self, tid: int) -> None:
        self.tid = tid
        self.registers: Any = Registers()
        self._stop = 0

    def register_set(self, which: int) -> bytes:
        """Return the registers with this `NT_` constant. Raises OSError."""
        return self._transfer(PTRACE_GETREGSET, which, bytes(_MAX_REGISTER_SET_BYTES))

    def set_register_set(self, which: int, values: bytes) -> None:
        """Replace what `register_set` returns."""
        self._transfer(PTRACE_SETREGSET, which, values)

    def _transfer(self, request: int, which: int, values: bytes) -> bytes:
        buffer = ctypes.create_string_buffer(values, len(values))
        vector = IoVec(base=ctypes.addressof(buffer), len=len(values))
        _checked_ptrace(request, self.tid, which, vector.own_address())
        return buffer.raw[: vector.len]


class _X86RegisterAccess(_RegisterAccess):
    def __init__(self, tid: int) -> None:
        super().__init__(tid)
        self._pointer = ctypes.byref(self.registers)

    def load_registers(self) -> None:
        """Read `registers` from the kernel. `resume` does that too."""
        _quick_ptrace(x86_64.PTRACE_GETREGS, self.tid, None, self._pointer)

    def store_registers(self) -> None:
        """Let changes of `registers` take effect."""
        _quick_ptrace(x86_64.PTRACE_SETREGS, self.tid, None, self._pointer)

    def thread_pointer(self) -> int:
        """Return the address of the thread-local storage."""
        pointer: int = self.registers[x86_64.FS_BASE]
        return pointer


class _ArmRegisterAccess(_RegisterAccess):
    """Makes `registers` behave as on x86-64, where a call's result does not overwrite an argument.

    On arm64, x0 is both the first argument and the result, and the call number is in a separate
    register set. So `registers` has extra slots for the number and the first argument.
    """

    def __init__(self, tid: int) -> None:
        super().__init__(tid)
        self._number = ctypes.c_int()
        self._vectors = (
            IoVec(base=ctypes.addressof(self.registers), len=NUMBER * ctypes.sizeof(ctypes.c_long)),
            IoVec(base=ctypes.addressof(self._number), len=ctypes.sizeof(self._number)),
        )
        self._general_set, self._number_set = (ctypes.c_void_p(vector.own_address()) for vector in self._vectors)

    def load_registers(self) -> None:
        registers = self.registers
        value_before_stop = registers[aarch64.STOP_DIRECTION]
        _quick_ptrace(PTRACE_GETREGSET, self.tid, aarch64.NT_PRSTATUS, self._general_set)
        _quick_ptrace(PTRACE_GETREGSET, self.tid, aarch64.NT_ARM_SYSTEM_CALL, self._number_set)
        registers[NUMBER] = self._number.value
        if self._stop == CALL_STOP:
            registers[aarch64.FIRST_ARGUMENT] = registers[RESULT]
        elif self._stop == EXIT_STOP:
            # At this stop, Linux overwrites a register to tell entry from exit.
            registers[aarch64.STOP_DIRECTION] = value_before_stop

    def store_registers(self) -> None:
        registers = self.registers
        self._number.value = registers[NUMBER]
        if self._stop == CALL_STOP and registers[NUMBER] != NO_CALL:
            registers[RESULT] = registers[aarch64.FIRST_ARGUMENT]
        _quick_ptrace(PTRACE_SETREGSET, self.tid, aarch64.NT_PRSTATUS, self._general_set)
        _quick_ptrace(PTRACE_SETREGSET, self.tid, aarch64.NT_ARM_SYSTEM_CALL, self._number_set)

    def thread_pointer(self) -> int:
        return ctypes.c_ulong.from_buffer_copy(self.register_set(aarch64.NT_ARM_TLS)).value


if TYPE_CHECKING:
    _NativeRegisterAccess = _X86RegisterAccess
else:
    _NativeRegisterAccess = _ArmRegisterAccess if IS_ARM else _X86RegisterAccess


class Tracee(_NativeRegisterAccess):
    """A traced thread. It is always stopped, except during `resume`.

    `registers` is a copy that is loaded at each stop. Changes take effect with `store_registers`.

    At a `CALL_STOP`, `is_before_call` is true, and the handler has these choices:

    - Do nothing. The kernel runs the call at the next `resume`.
    - `finish` the call with an emulated result.
    - `run` or `attempt` the call now, to see its result. `finish` can then override the result, and
      `rewind` returns to the stop before the call.
    - `inject` another call first, which leaves the thread before the original call.
    """

    def __init__(self, tracees: Tracees, tid: int, memory: int) -> None:
        super().__init__(tid)
        self.tracees = tracees
        self.memory = memory
        """A descriptor of `/proc/PID/mem`."""
        self.is_before_call = False
        self.has_ended = False
        tracees.by_tid[tid] = self

    def on_end(self, status: int) -> None:
        """Handle the thread's death, given its `waitpid` status. Subclasses implement this."""
        raise NotImplementedError

    # --- memory ------------------------------------------------------------------------------------------------------

    def read(self, address: int, size: int) -> bytes:
        """Read the thread's memory. Like all accessors, this raises EFAULT for a bad address."""
        try:
            return os.pread(self.memory, size, address)
        except OSError:
            raise failure(errno.EFAULT) from None

    def write(self, address: int, data: bytes) -> None:
        """Write to the thread's memory."""
        try:
            os.pwrite(self.memory, data, address)
        except OSError:
            raise failure(errno.EFAULT) from None

    def read_text(self, address: int) -> str:
        """Return a string that ends with a zero byte."""
        text, terminator, _ = self.read(address, _SHORT_TEXT_BYTES).partition(b"\0")
        if not terminator:
            text, _, _ = self.read(address, PATH_MAX).partition(b"\0")
        return os.fsdecode(text)

    def read_time(self, address: int, unit_ns: int = 1) -> int:
        """Return a `timespec` in nanoseconds, or with `unit_ns` 1000 a `timeval`."""
        time = Timespec.read(self, address)
        seconds = time.sec
        rest_ns = time.nsec * unit_ns
        if seconds < 0 or not 0 <= rest_ns < NS_PER_S:
            raise failure(errno.EINVAL)
        return seconds * NS_PER_S + rest_ns

    def write_time(self, address: int, time_ns: int, unit_ns: int = 1) -> None:
        """Store what `read_time` reads, unless the pointer is null."""
        if address:
            self.write(address, _pack_timespec(time_ns // NS_PER_S, time_ns % NS_PER_S // unit_ns))

    # --- running -----------------------------------------------------------------------------------------------------

    def resume(self, signal: int = 0, request: int = PTRACE_CONT) -> int:
        """Run until the next stop, and return its reason.

        Raises:
            ThreadEndedError: If the thread ends instead.
        """
        _quick_ptrace(request, self.tid, None, signal)
        while not self.has_ended:
            tid, stop = self.tracees.next_stop()
            if stop == EXEC_STOP and tid != self.tid:  # `execve` gives a thread the id of the main thread
                self._take_over_main_thread(self.tracees.by_tid[tid])
            if stop and tid == self.tid:
                self._stop = stop
                self.is_before_call = stop == CALL_STOP
                self.load_registers()
                return stop
        raise ThreadEndedError

    def _take_over_main_thread(self, main: "Tracee") -> None:
        self.tracees.by_tid[main.tid] = self.tracees.by_tid.pop(self.tid)
        self.tid = main.tid
        main.has_ended = True
        main.on_end(0)

    def finish(self, result: int) -> None:
        """Set the result of the current call. If the kernel has not run it yet, it never does."""
        if self.is_before_call:
            self.registers[NUMBER] = NO_CALL
            self.is_before_call = False
        self.registers[RESULT] = result
        self.store_registers()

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
        # The program expects a system call to preserve the argument registers.
        if saved is not None:
            self.registers[:] = saved
        if saved is not None or result != self.registers[RESULT]:
            self.finish(result)

    def enter(self, *arguments: int, name: str | None = None) -> int:
        """Start the call as `run` does, but return the next stop, and do not restore the registers."""
        self._substitute(name, arguments)
        return self.resume(0, PTRACE_SYSCALL)

    def run(self, *arguments: int, name: str | None = None) -> int:
        """Let the kernel run the current call, which must not block, and return its result.

        Any `arguments` replace the leading arguments, and `name` replaces the call itself. The
        original registers are restored afterwards.
        """
        saved = self._substitute(name, arguments)
        stop = self.resume(0, PTRACE_SYSCALL)
        assert stop == EXIT_STOP, hex(stop)
        result: int = self.registers[RESULT]
        self._restore(saved, result)
        return result

    def attempt(self, *arguments: int, name: str | None = None) -> int | None:
        """Run a call as `run` does, but return None if it would block.

        With an interrupt pending, a system call either completes or gives up at once. When the
        thread is resumed after giving up, the kernel restarts the original call or runs a signal
        handler.

        A call that starts its timer before it notices the interrupt can still time out in real time.
        Do not give it a timeout.

        The first argument must not change, because on arm64 the tracer cannot restore it for a
        restart.
        """
        saved = self._substitute(name, arguments)
        _ptrace(PTRACE_INTERRUPT, self.tid, 0, 0)
        # Stop at the call's exit instead of at the interrupt. By the time of the interrupt's stop,
        # arm64 has already decided on a restart, whatever result we set.
        stop = self.resume(0, PTRACE_SYSCALL)
        assert stop == EXIT_STOP, hex(stop)
        result: int = self.registers[RESULT]
        # The call may fail with EINTR only if a signal handler runs, and `restart_syscall` would use
        # real time.
        if result in _INTERRUPTED:
            result = -ERESTARTNOHAND
        self._restore(saved, result)
        return None if result in _RESTARTS else result

    def interrupt(self, error: int) -> None:
        """End the current call, which the kernel has not run, as if a signal had interrupted it with this `ERESTART` error."""
        self.attempt(name="getpid")  # the kernel applies its rules for restarts only to a call that it has run
        self.finish(-error)

    def set_next_call(self, address: int, number: int, arguments: Sequence[int]) -> None:
        """Abandon the current call, and make another with the system call instruction at `address`."""
        registers = self.registers
        registers[INSTRUCTION] = address
        registers[NUMBER] = NO_CALL
        registers[NEXT_NUMBER] = number
        for index, value in zip(NEXT_ARGUMENTS, arguments, strict=False):
            registers[index] = value
        self.store_registers()

    def rewind(self, saved: list[int] | None = None) -> None:
        """Return from after a call to the stop before it, optionally with the `saved` registers.

        Signals that arrive on the way are dropped, so only ignored signals may be deliverable.
        """
        registers = self.registers
        if saved is not None:
            registers[:] = saved
        self.set_next_call(registers[INSTRUCTION] - len(SYSCALL), registers[NUMBER], self.arguments)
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
        # Skip an interrupt that arrived just after the last stop.
        while self.resume(0, PTRACE_SINGLESTEP) == INTERRUPT_STOP:
            pass

    def request_stop(self) -> None:
        """Make the thread stop. If it is stopped already, it stops again when it is resumed."""
        _ptrace(PTRACE_INTERRUPT, self.tid, 0, 0)

    def event_message(self) -> int:
        """Return the id of the thread that this one has just created."""
        value = ctypes.c_long()
        _ptrace(PTRACE_GETEVENTMSG, self.tid, 0, ctypes.addressof(value))
        return value.value

    def signal_info(self) -> SigInfo:
        """Return the `siginfo_t` of the signal for which the thread has stopped."""
        buffer = ctypes.create_string_buffer(SigInfo.SIZE)
        _ptrace(PTRACE_GETSIGINFO, self.tid, 0, ctypes.addressof(buffer))
        return SigInfo.unpack(buffer.raw)

    def set_signal_info(self, info: SigInfo) -> None:
        """Replace what `signal_info` returns."""
        buffer = ctypes.create_string_buffer(bytes(info), SigInfo.SIZE)
        _ptrace(PTRACE_SETSIGINFO, self.tid, 0, ctypes.addressof(buffer))

    # --- mainly for snapshots. These raise OSError -----------------------------------------------------------------------

    def detach(self) -> None:
        """Stop tracing the thread."""
        del self.tracees.by_tid[self.tid]
        _checked_ptrace(PTRACE_DETACH, self.tid, 0, 0)

    def extended_state(self) -> list[bytes]:
        """Return the registers that `registers` lacks."""
        return [self.register_set(which) for which in EXTENDED_STATE]

    def set_extended_state(self, state: list[bytes]) -> None:
        """Replace what `extended_state` returns."""
        for which, values in zip(EXTENDED_STATE, state, strict=True):
            self.set_register_set(which, values)

    def blocked_signals(self) -> int:
        """Return the signal mask. During a call such as `ppoll`, this is the mask that will be restored."""
        mask = ctypes.c_ulong()
        _checked_ptrace(PTRACE_GETSIGMASK, self.tid, ctypes.sizeof(mask), ctypes.addressof(mask))
        return mask.value

    def block_signals(self, bits: int) -> None:
        """Replace the mask of the thread."""
        mask = ctypes.c_ulong(bits)
        _checked_ptrace(PTRACE_SETSIGMASK, self.tid, ctypes.sizeof(mask), ctypes.addressof(mask))

    def pending_signals(self, *, of_process: bool) -> list[SigInfo]:
        """Return the queue of signals for this thread, or for any thread of its process."""
        infos: list[SigInfo] = []
        buffer = ctypes.create_string_buffer(SigInfo.SIZE)
        while True:
            which = PeekSigInfoArgs(off=len(infos), flags=PTRACE_PEEKSIGINFO_SHARED if of_process else 0, nr=1)
            arguments = ctypes.create_string_buffer(bytes(which))
            if not _checked_ptrace(PTRACE_PEEKSIGINFO, self.tid, ctypes.addressof(arguments), ctypes.addressof(buffer)):
                return infos
            infos.append(SigInfo.unpack(buffer.raw))
