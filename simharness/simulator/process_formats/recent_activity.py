"""Explain a failed or hung start: show the peer's last output, and guess which refusal caused it.

A *refusal* is a system call that fails because it uses something that is not simulated. Servers
probe for many features and do without most of them, so nothing shows for certain which refusal
matters. The guess is the feature whose first refusal came last, because the server got past the
earlier ones. A server that hangs may instead be retrying an earlier one, so repeated refusals are
named too. Repetition does not affect the guess, since servers also repeat harmless calls, such as reading TCP_INFO.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any, Final

from simharness.simulator.process_formats.program_events import program_output
from simharness.support.safe_repr import printable

_MAX_LINES: Final = 5
_MAX_LINE_CHARS: Final = 200


class RecentActivity:
    """The last output and the refusals of one peer, collected from its events."""

    def __init__(self, peer: str) -> None:
        self._peer = peer
        self._output: deque[str] = deque(maxlen=_MAX_LINES)
        self._refusals: dict[str, int] = {}
        """A lower bound on how often each feature was refused, ordered by first refusal."""

    def add(self, events: Iterable[Mapping[str, Any]]) -> None:
        """Take note of the peer's next events."""
        for event in events:
            match event:
                case {"kind": "ProgramPrinted" | "ProgramLogged"}:
                    lines = (program_output(event) or "").splitlines()
                    self._output.extend(line for line in lines if line.strip())
                case {"is_not_simulated": True, "signature": str(feature)}:
                    self._refusals.setdefault(feature, 1)
                case {"kind": "ProgramRefusalRepeated", "signature": str(feature), "times": int(times)}:
                    self._refusals[feature] = times

    def describe(self, shown_error: str = "") -> list[str]:
        """Return the lines for a report. They add nothing on the output that `shown_error` already covers."""
        return self._output_lines(shown_error) + self._guess_lines()

    def _output_lines(self, shown_error: str) -> list[str]:
        if not self._output:
            return [] if shown_error else [f"{self._peer} has printed nothing"]
        if f"  {self._output[-1]}\n" in f"{shown_error}\n":  # an error quotes output with this indent too
            return []
        quoted = [f"  {printable(line.expandtabs()[:_MAX_LINE_CHARS])}" for line in self._output]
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
