"""Removes the harness's own frames and module names from the text of events.

Events make up the digest of a run, and saved files quote them. Neither may change when we edit or move a module.
"""

import re
from typing import Final

from simharness.support.own_package import is_harness_file

_FRAME: Final = re.compile(r'(?P<indent>(?:\[\w+\]:)?[ |]+)File "(?P<file>[^"]+)", line \d+')
"""The first line of a frame in a traceback. The indentation has bars inside an exception group, and `[rank0]:` under PyTorch."""
_MODULE_OF_CLASS: Final = re.compile(r"(?<![\w./])simharness\.(?:[a-z_][a-z0-9_]*\.)+(?=_?[A-Z])")


class FrameFilter:
    """Recognises the lines of the harness's frames in a traceback. It must see all lines of a text, in order."""

    def __init__(self) -> None:
        self._source_indent: str | None = None
        """Inside a frame of the harness, the start of the lines that quote its source."""

    def keeps(self, line: str) -> bool:
        """Tell whether the next line lies outside the harness's frames."""
        if self._source_indent is not None and line.startswith(self._source_indent):
            return False
        frame = _FRAME.match(line)
        if frame is not None and is_harness_file(frame["file"]):
            self._source_indent = frame["indent"] + "  "
            return False
        self._source_indent = None
        return True


def without_internals(text: str) -> str:
    """Drop the harness's frames from a text, and shorten the name of each of our classes to `simharness.Class`."""
    if "simharness" not in text:
        return text
    frames = FrameFilter()
    lines = [line for line in text.split("\n") if frames.keeps(line)]
    return _MODULE_OF_CLASS.sub("simharness.", "\n".join(lines))
