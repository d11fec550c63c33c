"""Explain a failed or hung start: show the peer's last output, and guess which refusal caused it.

A *refusal* is a system call that fails because it uses something that is not simulated. Servers
probe for many features and do without most of them, so nothing shows for certain which refusal
matters. The guess is the feature whose first refusal came last, because the server got past the
earlier ones. A server that hangs may instead be retrying an earlier one, so repeated refusals are
named too. Repetition does not affect the guess, since servers also repeat harmless calls, such as reading TCP_INFO.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any, Final

from simharness.processes.shared.program_events import program_output
from simharness.support.safe_repr import printable

_MAX_LINES: Final = 5
_MAX_LINE_CHARS: Final = 200
_ERROR_WORDS: Final = re.compile(r"\b(error|fatal|panic)\b|exception\b", re.IGNORECASE)


class RecentActivity:
    """The last output and the refusals of one peer, collected from its events."""

    def __init__(self, peer: str) -> None:
        self._peer = peer
        self._output: deque[str] = deque(maxlen=_MAX_LINES)
        self._error_line = ""
        """The last line that mentions an error. A stack trace often pushes it out of `_output`."""
        self._refusals: dict[str, int] = {}
        """A lower bound on how often each feature was refused, ordered by first refusal."""

    def add(self, events: Iterable[Mapping[str, Any]]) -> None:
        """Take note of the peer's next events."""
        for event in events:
            match event:
                case {"kind": "ProgramPrinted" | "ProgramLogged"}:
                    for line in (program_output(event) or "").splitlines():
                        self._add_line(line)
                case {"is_not_simulated": True, "signature": str(feature)}:
                    self._refusals.setdefault(feature, 1)
                case {"kind": "ProgramRefusalRepeated", "signature": str(feature), "times": int(times)}:
                    self._refusals[feature] = times

    def _add_line(self, line: str) -> None:
        if line.strip():
            self._output.append(line)
        if _ERROR_WORDS.search(line):
            self._error_line = line

    def describe(self, shown_error: str = "") -> list[str]:
        """Return the lines for a report. They add nothing on the output that `shown_error` already covers."""
        return self._output_lines(shown_error) + self._guess_lines()

    def _output_lines(self, shown_error: str) -> list[str]:
        if not self._output:
            return [] if shown_error else [f"{self._peer} has printed nothing"]
        if f"  {self._output[-1]}\n" in f"{shown_error}\n":  # an error quotes output with this indent too
            return []
        lines = list(self._output)
        if self._error_line and self._error_line not in lines:
            lines = [self._error_line, "...", *lines]
        quoted = [f"  {printable(line.expandtabs()[:_MAX_LINE_CHARS])}" for line in lines]
        return [f"last output of {self._peer}:", *quoted]

    def _guess_lines(self) -> list[str]:
        if not self._refusals:
            return []
        *others, feature = self._refusals
        times = self._refusals[feature]
        if times > 1:
            reason = f"refused at least {times:,} times"
        elif others:
            reason = f"the last of {len(self._refusals)} refused features"
        else:
            reason = "the only refused feature"
        lines = [f"a guess: {self._peer} needs {feature}, which is not simulated ({reason})"]
        if repeated := [other for other in others if self._refusals[other] > 1]:
            lines.append(f"  also refused repeatedly: {', '.join(repeated)}")
        return [printable(line) for line in lines]
