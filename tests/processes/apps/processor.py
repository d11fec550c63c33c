"""Runs machine code of this processor."""

import ctypes
import mmap
import os

ARCHITECTURE = os.uname().machine
_CODE = {
    "counter": {
        "x86_64": "0f31 48c1e220 4809d0 c3",  # rdtsc; shl rdx, 32; or rax, rdx; ret
        "aarch64": "40e03bd5 c0035fd6",  # mrs x0, cntvct_el0; ret
    },
    "frequency": {"aarch64": "00e03bd5 c0035fd6"},  # mrs x0, cntfrq_el0; ret
    "signed": {"aarch64": "f10300aa 1f2103d5 e00311aa c0035fd6"},  # mov x17, x0; pacia1716; mov x0, x17; ret
    # Makes the call with this number and three arguments. Returns its result plus 77, which a spare register has held.
    "call": {
        "x86_64": "4889c8 41b94d000000 0f05 4c01c8 c3",  # mov rax, rcx; mov r9d, 77; syscall; add rax, r9; ret
        "aarch64": "e80303aa a70980d2 010000d4 0000078b c0035fd6",  # mov x8, x3; mov x7, 77; svc 0; add x0, x0, x7; ret
    },
}
_pages = []


def function(name):
    """Return a function with up to four integers as arguments."""
    _pages.append(page := mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE))
    page.write(bytes.fromhex(_CODE[name][ARCHITECTURE]))
    address = ctypes.addressof(ctypes.c_char.from_buffer(page))
    # On arm64, this also brings the cache of instructions up to date.
    assert ctypes.CDLL(None).mprotect(ctypes.c_void_p(address), mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_EXEC) == 0
    call = ctypes.CFUNCTYPE(*[ctypes.c_long] * 5)(address)
    return lambda *arguments: call(*arguments, *[0] * (4 - len(arguments)))
