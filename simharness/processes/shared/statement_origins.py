"""Where in an application a statement comes from: the request or job that has sent it, and its source lines.

Only Python processes have origins. They serve reports, and never affect a run or its verdict.
"""

import msgspec


class CodeLine(msgspec.Struct, frozen=True):
    """One frame of the application's stack."""

    file: str
    """Relative to the project, or to `site-packages` for an installed application."""
    line: int
    function: str
    source: str = ""
    """The statement at that line, without its indentation and line breaks."""

    def __str__(self) -> str:
        """Return the place, as in `tickets/views.py:48`."""
        return f"{self.file}:{self.line}"


class StatementOrigin(msgspec.Struct, frozen=True, kw_only=True):
    """The origin of one statement or call. Any field may be unknown."""

    stack: tuple[CodeLine, ...] = ()
    """The frames of the application, without those of frameworks and drivers. The innermost comes last."""
    client_port: int | None = None
    """The client's TCP port of the HTTP request that the code was serving."""
    job: str = ""
    """The name of the background job that the code was running, such as `mail.send_queued`."""
