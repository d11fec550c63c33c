"""The errors of system calls."""

import os


def failure(code: int) -> OSError:
    """Return the error of a system call."""
    return OSError(code, os.strerror(code))
