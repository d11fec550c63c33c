"""Options of `wait4(2)` and `waitid(2)` that the module `os` lacks."""

from typing import Final

HEADERS: Final = ("linux/wait.h",)

WNOTHREAD: Final = 0x2000_0000
WALL: Final = 0x4000_0000
"""Also wait for "clone" children: threads, and processes whose exit signal is not SIGCHLD."""
WCLONE: Final = 0x8000_0000
"""Wait only for "clone" children."""
