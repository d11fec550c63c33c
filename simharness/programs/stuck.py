"""Explains why a program does not respond: it waits for something outside the simulation, or it computes without end."""

import linecache
import re
import select
from contextlib import suppress
from typing import Final

from simharness.programs.process_protocol import DisconnectedError
from simharness.programs.template_process import ProgramProcess, Template

_FRAME: Final = re.compile(r'  File "(?P<file>[^"]+)", line (?P<line>\d+) in (?P<function>.+)')
_FIRST_MS: Final = 5_000
_SILENCE_MS: Final = 300
"""How long to wait for the text, and for each further part of it. The text has no end marker."""
_OURS: Final = "simharness/programs/"


def describe_stuck(template: Template, process: ProgramProcess, seconds: int) -> str:
    """Return a description of where a process is that has computed for `seconds` of real time without waiting."""
    template.dump_stacks(process)
    return (
        f"the program has not waited for {seconds} s of real time{read_location(process)}. It computes without end, or a C library "
        "waits there for the real world. Let the loop sleep or wait for something, use a package written in Python for the call, "
        "or raise `turn_seconds` if the work is that long"
    )


def read_location(process: ProgramProcess) -> str:
    """Read the stack traces that a process writes after `DUMP_SIGNAL`. Return ` at FILE:LINE ...`, or an empty text."""
    text = ""
    poll = select.poll()
    poll.register(process.channel.descriptor, select.POLLIN)
    with suppress(DisconnectedError):
        while poll.poll(_SILENCE_MS if text else _FIRST_MS):
            text += process.channel.receive_text()
    frame = _running_frame(text)
    if frame is None:
        return ""
    source = linecache.getline(frame["file"], int(frame["line"])).strip()
    return f" at {frame['file']}:{frame['line']} in {frame['function']}: `{source}`"


def _running_frame(text: str) -> dict[str, str] | None:
    """Return the innermost frame of the program's code, in the thread that is running."""
    for thread in text.split("\n\n"):
        frames = [match.groupdict() for match in _FRAME.finditer(thread)]
        if frames and frames[0]["function"] != "_hand_over":
            return next((frame for frame in frames if _OURS not in frame["file"]), None)
    return None
