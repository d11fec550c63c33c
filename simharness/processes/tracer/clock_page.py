"""Let a guest read the clock without a ptrace stop. Clock reads would otherwise be most of a server's system calls.

Each process has a private *clock page*, which the functions of our vDSO (`vdso.py`) read. Before
the dispatcher resumes a thread, it *grants* a number of reads there. Each read returns a later time
than the one before, exactly as a system call would. Once the reads are used up, the vDSO makes the
system call. The dispatcher grants only reads that would not end the thread's time slice
(see `dispatcher.py`), so a run is the same with and without the page.

A guest can overwrite its page. So the tracer rewrites every field before each resume. It reads
back only the number of unused reads, and never charges more reads than it has granted.

On arm64 the vDSO is hidden, and every read stops.
"""

import os
import struct
from mmap import PAGESIZE
from typing import Final

from simharness.processes.tracer import vdso
from simharness.processes.tracer.abi.c_types import POINTER
from simharness.processes.tracer.abi.native import IS_ARM, SCRATCH_ADDRESS
from simharness.processes.tracer.threads import Thread

ADDRESS: Final = SCRATCH_ADDRESS - PAGESIZE
"""The page is mapped together with the scratch memory, which follows it."""
_IMAGE: Final = vdso.build_image()
_LAYOUT: Final = struct.Struct("2q2Q")
"""The reads left, the time per read, and the monotonic and wall times once all granted reads are used.

`vdso.s` has the same offsets.
"""
_READS_LEFT_BYTES: Final = 8
_NO_READS: Final = bytes(_LAYOUT.size)
_MAX_WALL_NS: Final = 2**63
"""A clock fault can set any time, but the page holds 64-bit unsigned integers. This limit leaves room for a grant."""


def replace_vdso(thread: Thread, address: int) -> bool:
    """Overwrite the kernel's vDSO in a new program with ours. Return False if that is not possible."""
    if IS_ARM:
        return False
    try:
        thread.write(address, _IMAGE)
    except OSError:  # a hardened kernel does not let a tracer change code
        return False
    thread.process.vdso_address = address
    return True


def connect_vdso(thread: Thread) -> None:
    """Make the vDSO use the page, which has just been mapped."""
    if thread.process.vdso_address:
        POINTER.store(thread, thread.process.vdso_address + vdso.PAGE_ADDRESS_OFFSET, ADDRESS)


def grant_reads(thread: Thread, reads: int, read_ns: int) -> int:
    """Allow a thread that is about to run this many reads, each of which takes `read_ns`.

    Call this before each resume, even with `reads` of 0 or less, because the page still holds the previous grant.
    Return how many were granted. Unless that is 0, call `count_reads` at the thread's next stop.
    """
    if not thread.process.vdso_address:
        return 0
    steady_ns = thread.scheduler.now_ns
    wall_ns = thread.scheduler.wall_ns()
    duration_ns = reads * read_ns
    if reads > 0 and 0 <= wall_ns < _MAX_WALL_NS:
        page = _LAYOUT.pack(reads, read_ns, steady_ns + duration_ns, wall_ns + duration_ns)
    else:
        reads = 0
        page = _NO_READS
    try:
        os.pwrite(thread.memory, page, ADDRESS)
    except OSError:  # the program has not made its first call yet, or has unmapped the page
        return 0
    return reads


def count_reads(thread: Thread, granted: int) -> int:
    """Return how many of its granted reads a thread has made."""
    try:
        word = os.pread(thread.memory, _READS_LEFT_BYTES, ADDRESS)
    except OSError:  # it has unmapped the page
        return 0
    return max(granted - int.from_bytes(word, "little"), 0)
