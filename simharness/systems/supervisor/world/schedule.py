"""Parse and format schedules, the step lists from which a supervisor run can be replayed.

Scenario files store one string per entry, in the form `<dt_ns> <verb> [<target> [<arg>]]`:

- `0 run sup0 reply_lost` executes the next call of supervisor 0 and loses the reply.
- `5000 env 1/1/7 preempt` waits 5000 ns and then preempts the scheduler object `1/1/7`.
- `0 late start:1/1 land` lets a delayed Start call take effect.
- `0 run sup1 *7` stands for seven identical entries.

This module only checks the syntax. `World` performs the entries.
"""

import re
from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import Final, NamedTuple


class ScheduleEntry(NamedTuple):
    """One step: move the clock by `dt_ns`, then apply `verb` to `target`."""

    dt_ns: int
    verb: str
    target: str = ""
    arg: str = ""

    def __str__(self) -> str:
        """Return the written form."""
        return " ".join([str(self.dt_ns), self.verb, *[part for part in (self.target, self.arg) if part]])


MODES: Final = ("ok", "refused", "dropped", "ignored", "reply_lost", "late", "crash", "fails", "reply_late")
"""The fault modes of a call. A mode that does not apply to the call counts as `ok`. With `ignored`, the
reply is `Ok` but nothing happens."""

ENV: Final = ("place", "complete", "fail", "preempt", "lose", "revive", "purge")
"""Actions of the environment on an object."""

OPERATOR_COMMANDS: Final = ("cancel", "hold", "release", "requeue", "resubmit", "give_up")
"""The operator's commands without an argument. There is also `answer <question id>`.

Schedules and records call the operator `person`, as the specification does. The word is part of their digests.
"""

DISKS: Final = ("record", "checkpoint")

SUPERVISORS: Final = ("sup0", "sup1", "sup2")
_SUPERVISOR: Final = r"sup[0-2]"
_OBJECT: Final = r"[0-9]+/[0-9]+/[^ /]+"
_PROCESS: Final = rf"({_SUPERVISOR}|env|person|chaos|sweeper|pruner|trainer:{_OBJECT}:[0-9]+)"
_NUMBER: Final = r"(0|[1-9][0-9]{0,18})"


def _any_of(words: Iterable[str]) -> str:
    return f"({'|'.join(words)})"


_ARGUMENT_PATTERNS: Final[Mapping[str, str]] = {
    "run": rf"{_PROCESS}( {_any_of(MODES)})?",
    "late": r"[^ ]+ (land|lose)",
    "reply": _SUPERVISOR,
    "env": rf"{_OBJECT} {_any_of(ENV)}",
    "person": rf"({_any_of(OPERATOR_COMMANDS)}|answer [^ ]+)",
    "crash": _SUPERVISOR,
    "drain": _SUPERVISOR,
    "revoke": _SUPERVISOR,
    "thaw": _SUPERVISOR,
    "freeze": rf"{_SUPERVISOR} {_NUMBER}",
    "cut": _any_of(DISKS),
    "idle": "",
}
"""For each verb, a regular expression for the rest of the entry."""
_SUPERVISOR_HELP: Final = "sup0, sup1 or sup2"
_ARGUMENT_HELP: Final[Mapping[str, str]] = {
    "run": "a process (sup0 to sup2, env, person, chaos, sweeper, pruner, trainer:OBJECT:NUMBER), if need be how its call ends "
    f"({', '.join(MODES)})",
    "late": "the name of a call and land or lose",
    "reply": _SUPERVISOR_HELP,
    "env": f"an object, such as 1/1/101, and one of {', '.join(ENV)}",
    "person": f"one of {', '.join(OPERATOR_COMMANDS)}, or answer and a question",
    "crash": _SUPERVISOR_HELP,
    "drain": _SUPERVISOR_HELP,
    "revoke": _SUPERVISOR_HELP,
    "thaw": _SUPERVISOR_HELP,
    "freeze": f"{_SUPERVISOR_HELP} and nanoseconds",
    "cut": " or ".join(DISKS),
    "idle": "nothing",
}
"""The same syntax in words, for error messages."""
_GRAMMAR: Final = {verb: re.compile(arguments) for verb, arguments in _ARGUMENT_PATTERNS.items()}
_LINE: Final = re.compile(rf"(?P<dt_ns>{_NUMBER}) (?P<verb>[a-z]+)( (?P<arguments>.+))?")
_REPEATED: Final = re.compile(r"(?P<entry>.+) \*(?P<count>[1-9][0-9]{0,4})")
REPLACING_VERBS: Final[Mapping[str, tuple[str, ...]]] = {
    "env": ("env",),
    "person": ("person",),
    "chaos": ("crash", "drain", "revoke", "thaw", "freeze", "cut"),
}
"""The verbs that replace each randomly acting process. If a schedule uses any of them, the world does not
start that process."""


def parse(text: str) -> ScheduleEntry:
    """Read one entry.

    Raises:
        ValueError: If the syntax is wrong. The message says what was expected.
    """
    line = _LINE.fullmatch(text)
    if line is None or line["verb"] not in _GRAMMAR:
        raise ValueError(f"must be '<dt_ns> <actor>[ <op>]' with an actor of {', '.join(_ARGUMENT_PATTERNS)}")
    verb = line["verb"]
    arguments = line["arguments"] or ""
    if _GRAMMAR[verb].fullmatch(arguments) is None:
        raise ValueError(f"'{verb}' is followed by {_ARGUMENT_HELP[verb]}")
    target, _, arg = arguments.partition(" ")
    return ScheduleEntry(int(line["dt_ns"]), verb, target, arg)


def read(lines: Iterable[str]) -> list[ScheduleEntry]:
    """Read a schedule.

    Raises:
        ValueError: If a line is not an entry.
    """
    entries: list[ScheduleEntry] = []
    for line in lines:
        repeated = _REPEATED.fullmatch(line)
        if repeated is None:
            entries.append(parse(line))
        else:
            entries.extend([parse(repeated["entry"])] * int(repeated["count"]))
    return entries


def written(entries: Iterable[ScheduleEntry]) -> list[str]:
    """Format a schedule, merging consecutive identical entries into one line."""
    counts = ((str(entry), len(list(equal))) for entry, equal in groupby(entries))
    return [line if count == 1 else f"{line} *{count}" for line, count in counts]


def replaced_processes(entries: Iterable[ScheduleEntry]) -> tuple[str, ...]:
    """Return the processes that the schedule replaces by entries."""
    verbs = {entry.verb for entry in entries}
    return tuple(
        [process for process, replacing_verbs in REPLACING_VERBS.items() if not verbs.isdisjoint(replacing_verbs)]
    )
