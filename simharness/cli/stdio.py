"""Keeps a command's exit code meaningful when stdout or stderr is closed, full or a broken pipe.

In `simharness run ... | head`, the reader exits early, but the command should still finish and exit
with its verdict. `main` therefore runs every command inside `guarded_stdout`.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from io import TextIOWrapper
from typing import Any, TextIO, cast

from simharness.support.errors import OperationalError
from simharness.support.safe_repr import without_controls


class Output:
    """A wrapper for stdout that ignores a broken pipe and keeps control characters out of the text."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self.is_broken = False
        """Whether a write has failed. From then on, all output goes to the null device."""

    def write(self, text: str) -> int:
        """Write text.

        Raises:
            OperationalError: If the system reports an error other than a closed pipe.
        """
        with self._handle_write_errors():
            self._stream.write(without_controls(text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        """Write each line; raises the same errors as `write`."""
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        """Flush the buffer; raises the same errors as `write`."""
        with self._handle_write_errors():
            self._stream.flush()

    def __getattr__(self, name: str) -> Any:
        """Return any other attribute of the wrapped stream."""
        return getattr(self._stream, name)

    @contextmanager
    def _handle_write_errors(self) -> Iterator[None]:
        try:
            yield
        except BrokenPipeError:
            self._redirect_to_null()
        except OSError as error:
            self._redirect_to_null()
            raise OperationalError(f"cannot write to standard output: {error.strerror or error}") from None

    def _redirect_to_null(self) -> None:
        """Discard the buffer and all later output, so that Python does not try to write it again at exit."""
        self.is_broken = True
        null_fd = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null_fd, self._stream.fileno())
        os.close(null_fd)


@contextmanager
def guarded_stdout() -> Iterator[None]:
    """Replace standard output with `Output`.

    Raises:
        OperationalError: If standard output is closed, or cannot take what was written.
    """
    if sys.stderr is None:  # closed, as in `2>&-`
        sys.stderr = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115, PTH123  # it stays open to the end
    if sys.stdout is None:
        raise OperationalError("standard output is closed; redirect it to a file or to /dev/null")
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):  # do not fail on a character that the terminal cannot show
            stream.reconfigure(errors="backslashreplace")
    with redirect_stdout(cast("TextIO", Output(sys.stdout))):
        yield


def print_error(text: object) -> None:
    """Print to standard error, after flushing standard output."""
    with suppress(OSError):  # standard error is closed
        if sys.stdout is not None:
            sys.stdout.flush()
        print(without_controls(str(text)), file=sys.stderr, flush=True)


def reader_is_gone() -> bool:
    """Tell whether a write to standard output has failed, usually because its reader closed the pipe."""
    return isinstance(sys.stdout, Output) and sys.stdout.is_broken
