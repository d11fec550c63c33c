"""Event bits and flags for `inotify(7)`."""

from typing import Final

HEADERS: Final = ("sys/inotify.h",)

IN_ACCESS: Final = 0x1
IN_MODIFY: Final = 0x2
IN_ATTRIB: Final = 0x4
IN_CLOSE: Final = 0x18
IN_OPEN: Final = 0x20
IN_DELETE_SELF: Final = 0x400
IN_DONT_FOLLOW: Final = 0x200_0000
