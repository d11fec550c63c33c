"""Build the exceptions that simulated system calls raise."""

import os


def failure(code: int) -> OSError:
    """Return the exception for an errno, with the same subclass and message as a real call would raise."""
    return OSError(code, os.strerror(code))
