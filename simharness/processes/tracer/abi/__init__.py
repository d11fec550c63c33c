"""The binary interface of Linux: the numbers, flags and structs that handlers of system calls need.

Each module stands for one header, and lists in `HEADERS` what C code includes for it. Names are those of C, so the manual pages
apply. `tests/processes/executable/test_abi.py` compares each value and each layout with the installed headers.

The commonest names, such as `errno.EINVAL` and `os.O_CREAT`, come from the standard library.

Constants are plain integers. Handlers are the hot path of the tracer, and one `&` of an `IntFlag` takes about a microsecond.

What differs between 64-bit processors is in `x86_64.py` and `aarch64.py`; other code takes it from `native.py`.
The numbers of calls are in `containment/call_numbers.py`.
"""
