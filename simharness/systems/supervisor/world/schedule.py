"""The written form of a schedule: "<dt_ns> <actor>[ <op>]" for an entry, with " *7" at the end for seven equal ones."""

import re
from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import Final, NamedTuple


class ScheduleEntry(NamedTuple):
    """One step: move the clock by `dt_ns`, then let `verb` happen to `target`."""

    dt_ns: int
    verb: str
    target: str = ""
    arg: str = ""

    def __str__(self) -> str:
        """Return the written form."""
        return " ".join([str(self.dt_ns), self.verb, *[part for part in (self.target, self.arg) if part]])


MODES: Final = ("ok", "refused", "dropped", "ignored", "reply_lost", "late", "crash", "fails", "reply_late")
"""Fault modes of a call; what a call has no use for counts as `ok`. `ignored`: the reply is `Ok`, but nothing happens."""

ENV: Final = ("place", "complete", "fail", "preempt", "lose", "revive", "purge")
"""Actions of the environment on an object."""

OPERATOR_COMMANDS: Final = ("cancel", "hold", "release", "requeue", "resubmit", "give_up", "answer")
"""The operator's commands; `answer` takes the id of an escalation.

Schedules and records call the operator `person`, as the specification does. The word is part of their digests.
"""

DISKS: Final = ("record", "checkpoint")

SUPERVISORS: Final = ("sup0", "sup1", "sup2")
_SUPERVISOR: Final = r"sup[0-2]"
_OBJECT: Final = r"[0-9]+/[0-9]+/[^ /]+"
_PROCESS: Final = rf"({_SUPERVISOR}|env|person|chaos|sweeper|pruner|trainer:{_OBJECT}:[0-9]+)"
_NUMBER: Final = r"(0|[1-9][0-9]{0,18})"


def _any(words: Iterable[str]) -> str:
    return f"({'|'.join(words)})"


_FORMS: Final[Mapping[str, str]] = {
    "run": rf"{_PROCESS}( {_any(MODES)})?",
    "late": r"[^ ]+ (land|lose)",
    "reply": _SUPERVISOR,
    "env": rf"{_OBJECT} {_any(ENV)}",
    "person": rf"({_any(OPERATOR_COMMANDS[:-1])}|answer [^ ]+)",
    "crash": _SUPERVISOR,
    "drain": _SUPERVISOR,
    "revoke": _SUPERVISOR,
    "thaw": _SUPERVISOR,
    "freeze": rf"{_SUPERVISOR} {_NUMBER}",
    "cut": _any(DISKS),
    "idle": "",
}
_ONE: Final = "sup0, sup1 or sup2"
_SAID: Final[Mapping[str, str]] = {
    "run": "a process (sup0 to sup2, env, person, chaos, sweeper, pruner, trainer:OBJECT:NUMBER), if need be how its call ends "
    f"({', '.join(MODES)})",
    "late": "the name of a call and land or lose",
    "reply": _ONE,
    "env": f"an object, such as 1/1/101, and one of {', '.join(ENV)}",
    "person": f"one of {', '.join(OPERATOR_COMMANDS[:-1])}, or answer and a question",
    "crash": _ONE,
    "drain": _ONE,
    "revoke": _ONE,
    "thaw": _ONE,
    "freeze": f"{_ONE} and nanoseconds",
    "cut": " or ".join(DISKS),
    "idle": "nothing",
}
_GRAMMAR: Final = {verb: re.compile(rest) for verb, rest in _FORMS.items()}
_LINE: Final = re.compile(rf"{_NUMBER} ([a-z]+)( (.+))?")
_REPEATED: Final = re.compile(r"(.+) \*([1-9][0-9]{0,4})")
OWN_FORMS: Final[Mapping[str, tuple[str, ...]]] = {
    "env": ("env",),
    "person": ("person",),
    "chaos": ("crash", "drain", "revoke", "thaw", "freeze", "cut"),
}
"""Process -> the verbs that stand in for it: a schedule that uses one of them has no such process."""


def parse(text: str) -> ScheduleEntry:
    """Read one entry.

    Raises:
        ValueError: If it names nothing known; the message says what was expected.
    """
    line = _LINE.fullmatch(text)
    if line is None or line[2] not in _GRAMMAR:
        raise ValueError(f"must be '<dt_ns> <actor>[ <op>]' with an actor of {', '.join(_FORMS)}")
    verb = line[2]
    rest = line[4] or ""
    if _GRAMMAR[verb].fullmatch(rest) is None:
        raise ValueError(f"'{verb}' is followed by {_SAID[verb]}")
    target, _, arg = rest.partition(" ")
    return ScheduleEntry(int(line[1]), verb, target, arg)


def read(lines: Iterable[str]) -> list[ScheduleEntry]:
    """Read a schedule.

    Raises:
        ValueError: If a line is not an entry.
    """
    entries: list[ScheduleEntry] = []
    for line in lines:
        repeated = _REPEATED.fullmatch(line)
        entries += [parse(line)] if repeated is None else [parse(repeated[1])] * int(repeated[2])
    return entries


def written(entries: Iterable[ScheduleEntry]) -> list[str]:
    """Return the written form of a schedule."""
    counts = ((str(entry), len(list(equal))) for entry, equal in groupby(entries))
    return [line if count == 1 else f"{line} *{count}" for line, count in counts]


def stands_in_for(entries: Iterable[ScheduleEntry]) -> tuple[str, ...]:
    """Return the processes that the schedule replaces by entries."""
    verbs = {entry.verb for entry in entries}
    return tuple([process for process, forms in OWN_FORMS.items() if not verbs.isdisjoint(forms)])
