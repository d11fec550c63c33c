"""Options of `wait4(2)` and `waitid(2)` that the module `os` lacks."""

from typing import Final

HEADERS: Final = ("linux/wait.h",)

WNOTHREAD: Final = 0x2000_0000
WALL: Final = 0x4000_0000
"""Also reports threads, and children whose end sends another signal than SIGCHLD."""
WCLONE: Final = 0x8000_0000
"""Reports only those."""
