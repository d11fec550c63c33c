"""The damage that a `DiskCorruption` does to a file, on a disk in memory or in a real directory."""

from typing import Any, Final, NamedTuple

FILE_CORRUPTED: Final = "FileCorrupted"
"""The event kind for a file that a fault has damaged."""


class Damage(NamedTuple):
    """A file that is cut off at `offset`, or in which the lowest bit of that byte flips."""

    file: str
    offset: int
    truncates: bool

    def applied_to(self, content: bytes) -> bytes:
        """Return the damaged content."""
        if self.truncates:
            return content[: self.offset]
        return content[: self.offset] + bytes([content[self.offset] ^ 1]) + content[self.offset + 1 :]

    def event(self) -> dict[str, Any]:
        """Return the `FileCorrupted` event."""
        return {"kind": FILE_CORRUPTED, "file": self.file, "offset": self.offset, "truncates": self.truncates}


def used_size(content: bytes) -> int:
    """Return the size of a file without its trailing zeros. A preallocated log is mostly zeros that nothing reads."""
    return len(content.rstrip(b"\0"))
