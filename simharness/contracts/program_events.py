"""The events that record what an unmodified program printed and logged, and how it ended."""

from collections.abc import Mapping
from typing import Any, Final

PROGRAM_KIND: Final = "program"
"""The kind of peers that run a program, and the table of their common settings."""
PROGRAM_FAILED: Final = "ProgramFailed"
"""The event of a program that raised an error, or ended itself with an error status."""


def program_output(event: Mapping[str, Any]) -> str | None:
    """Return the text that a program printed or logged, or how it ended; None for other events."""
    match event:
        case {"kind": "ProgramPrinted", "text": str(text)}:
            return text
        case {"kind": "ProgramLogged", "level": level, "logger": logger, "text": text}:
            return f"{level} {logger}: {text}"
        case {"kind": "ProgramFailed", "error": error, "traceback": str(text)}:
            return text.rstrip() or str(error)
        case {"kind": "ProgramEnded", "status": status}:
            return f"(ended with status {status})"
        case {"kind": "ProgramEnded", "signal": signal}:
            return f"(ended by signal {signal})"
    return None
