"""Watches of files (`inotify(7)`)."""

from typing import Final

HEADERS: Final = ("sys/inotify.h",)

IN_DONT_FOLLOW: Final = 0x200_0000
