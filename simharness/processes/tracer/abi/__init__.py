"""The Linux ABI: the constants and structs that system call handlers need.

Each module mirrors the C headers that it lists in `HEADERS`. Names follow C, so the manual pages
apply. `tests/processes/executable/test_abi.py` checks values and layouts against the installed
headers. Common names, such as `errno.EINVAL` and `os.O_CREAT`, come from the standard library.

Constants are plain integers, because handlers are the tracer's hot path, and a single `&` on an
`IntFlag` takes about a microsecond.

Import architecture-specific definitions from `native.py`, which selects `x86_64.py` or
`aarch64.py`. System call numbers are in `containment/call_numbers.py`.
"""
