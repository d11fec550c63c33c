"""Describe an unexpected exit as a failure, and match it against the exits that are declared as intended.

An exit status says nothing about its reason: a panic and a deliberate stop can both give 1. So a recent
fault never explains an exit by itself. An exit gets a `Symptom`, which a fault can explain, in two cases:

- The process was handling an outage error when it exited. Only Python processes tell us that.
- The setting `outage_errors` declares the exit.

A *declaration* has the form `exit status 3 of worker: lost the quorum`. The program and the text are optional.
A *crash* is an exit with a panic, a stack trace or a fatal signal. Any other exit is *clean*.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from simharness.processes.shared.crash_output import CrashReport, has_stack
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.program_events import IS_EXIT, IS_REFUSAL, Excuse, Symptom, symptom_field
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED

PANIC: Final = "panic"
"""The name of a panic or an uncaught exception that ends only a thread or a request."""
DECLARATION: Final = re.compile(
    rf"(?P<name>exit (?:status|signal) -?\d+|{PANIC})(?: of (?P<program>[^\s:]+))?(?:: (?P<text>.+))?"
)
_CLEAN_NAMES: Final = [f"exit status {status}" for status in range(1, 126) if status != 101]  # noqa: PLR2004  # see below
"""Rust exits with 101 after a panic. Shells use 126 and above for a missing program or a fatal signal."""
_VARYING_WORD: Final = re.compile(r"\S*\d\S*")
_MAX_DECLARED_CHARS: Final = 80


class ExitCause(NamedTuple):
    """The error that a Python process was handling when it exited. The default stands for no error."""

    symptom: str = ""
    """A `Symptom`, if it is an outage error."""
    is_bug: bool = False
    """Whether it is a programming error."""
    traceback: str = ""


class Exit(NamedTuple):
    """The end of a process that the scenario has not asked for, or a panic that the process has survived."""

    name: str
    """`exit status N`, `exit signal N` or `PANIC`. It is also the signature of the failure."""
    program: str
    summary: str
    output: Sequence[str]
    """The last lines of output, or those before `crash`."""
    crash: CrashReport | None = None
    cause: ExitCause = ExitCause()
    is_worker: bool = False
    script: str = ""
    """The file or module that `program` runs, if that is an interpreter. A declaration may name either."""

    def is_declared(self, entries: Iterable[str], *, crash_needs_text: bool = False) -> bool:
        """Tell whether a declaration among `entries` covers this exit.

        The text of a declaration must occur in the title of the crash, or else in the last output.
        Node.js and the JVM use the status 1 for crashes too, which `crash_needs_text` keeps apart.
        """
        lines = [self.crash.title] if self.crash else [*self.output, self.cause.traceback]
        for match in filter(None, map(DECLARATION.fullmatch, entries)):
            if match["name"] != self.name or match["program"] not in (None, self.program, self.script):
                continue
            if match["text"] is None and not (crash_needs_text and self.crash):
                return True
            if match["text"] is not None and any(match["text"] in line for line in lines):
                return True
        return False

    def record(
        self, log: EventLog, tolerate: Sequence[str], outage_errors: Sequence[str], excuse: Excuse | None = None
    ) -> None:
        """Record the exit as a failure. It is only listed if it has an `excuse`, or if `tolerate` declares it."""
        fields: dict[str, object] = {
            "error": self.summary,
            "signature": self.name,
            "traceback": self._details(),
            "tolerate": self._declaration(),
            IS_EXIT: True,
            **symptom_field(self._symptom(outage_errors)),
        }
        if self.crash:
            fields["crash"] = self.crash.title
        elif self.name in _CLEAN_NAMES and (self.cause.traceback or not has_stack(self.output)):
            fields[IS_REFUSAL] = True
        if self.cause.is_bug:
            fields["follows_bug"] = True
        if excuse:
            fields["excuse"] = excuse
        log.add(PROGRAM_ERROR_TOLERATED if excuse or self.is_declared(tolerate) else PROGRAM_FAILED, **fields)

    def _symptom(self, outage_errors: Sequence[str]) -> Symptom | None:
        if self.cause.symptom and not self.crash:
            return Symptom(self.cause.symptom)
        if not self.cause.is_bug and self.is_declared(outage_errors, crash_needs_text=True):
            return Symptom.EXIT_STATUS
        return None

    def _declaration(self) -> str:
        """Return the narrowest declaration that also covers this exit in another run, where numbers differ."""
        declaration = f"{self.name} of {self.script or self.program}" if self.is_worker else self.name
        if self.crash and (text := max(_VARYING_WORD.split(self.crash.title), key=len).strip()):
            declaration += f": {text[:_MAX_DECLARED_CHARS].rstrip()}"
        return declaration

    def _details(self) -> str:
        sections = []
        if lines := [*self.output, *(self.crash.lines if self.crash else ())]:
            sections += ["Its last output:", *[f"  {line}" for line in lines]]
        if self.cause.traceback:
            sections += ["It was handling this error:", self.cause.traceback]
        return f"{self.summary}. " + "\n".join(sections) if sections else ""
