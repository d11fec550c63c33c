"""Explain a start that fails or hangs by a peer's last output, and by a guess at the refusal that matters.

A *refusal* is a system call that fails because it uses something that is not simulated. Servers
probe for many features and do without most of them, so nothing shows for certain which refusal
matters. The guess is the refusal that was recorded last. That fits a server that gives up at once,
and also a server that retries forever, because repeated refusals are recorded again.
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
        """How often each feature was refused, at least. The latest refusal comes last."""

    def add(self, events: Iterable[Mapping[str, Any]]) -> None:
        """Take note of the peer's next events."""
        for event in events:
            match event:
                case {"kind": "ProgramPrinted" | "ProgramLogged"}:
                    lines = (program_output(event) or "").splitlines()
                    self._output.extend(line for line in lines if line.strip())
                case {"is_not_simulated": True, "signature": str(feature)}:
                    self._add_refusal(feature, times=1)
                case {"kind": "ProgramRefusalRepeated", "signature": str(feature), "times": int(times)}:
                    self._add_refusal(feature, times)

    def _add_refusal(self, feature: str, times: int) -> None:
        self._refusals.pop(feature, None)  # an assignment alone would keep its old position
        self._refusals[feature] = times

    def describe(self, shown_error: str = "") -> list[str]:
        """Return the lines for a report. They omit the output if `shown_error` already quotes it."""
        return self._output_lines(shown_error) + self._guess_lines()

    def _output_lines(self, shown_error: str) -> list[str]:
        if not self._output:
            return [] if shown_error else [f"{self._peer} has printed nothing"]
        if f"  {self._output[-1]}\n" in f"{shown_error}\n":
            return []
        return [f"last output of {self._peer}:", *[f"  {printable(line[:_MAX_LINE_CHARS])}" for line in self._output]]

    def _guess_lines(self) -> list[str]:
        if not self._refusals:
            return []
        *others, feature = self._refusals
        times = self._refusals[feature]
        if times > 1:
            reason = f"refused at least {times:,} times"
        elif others:
            reason = f"the last of {len(self._refusals)} refusals"
        else:
            reason = "its only refusal"
        return [f"a guess: {self._peer} needs {printable(feature)}, which is not simulated ({reason})"]
