"""Chooses the line of the application that a report shows for a call.

The innermost frame is often a helper such as `query(sql)`, which says little about the call.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

from simharness.processes.protocols.packet_reading import Request
from simharness.processes.shared.statement_origins import CodeLine


def stack_of(request: Request) -> Sequence[CodeLine]:
    """Return the application's frames that have sent a request. The innermost comes last."""
    return request.origin.stack if request.origin else ()


def operations_by_frame(requests: Sequence[Request]) -> dict[CodeLine, set[tuple[str, str]]]:
    """Return the kinds of calls that each frame sends, such as `("UPDATE", "orders")`."""
    operations = defaultdict[CodeLine, set[tuple[str, str]]](set)
    for request in requests:
        if request.touches:
            for frame in stack_of(request):
                operations[frame].add((request.text.partition(" ")[0], request.touches[0]))
    return operations


def best_frame(request: Request, sent_by_frame: Mapping[CodeLine, set[tuple[str, str]]]) -> CodeLine | None:
    """Return the frame that contains the SQL, or else the innermost frame that does not just pass a call on."""
    frames = list(_without_overrides(stack_of(request)))
    verb, _, arguments = request.text.partition(" ")
    for frame in frames:
        if request.dialect and arguments and f"{verb.upper()} " in frame.source:
            return frame
    for frame, caller in pairwise(frames):
        # A helper, such as `query(sql)`, sends more kinds of calls than each line that uses it.
        is_helper = sent_by_frame.get(frame, set()) > sent_by_frame.get(caller, set())
        if not is_helper:
            return frame
    return frames[-1] if frames else None


def _without_overrides(stack: Sequence[CodeLine]) -> Iterator[CodeLine]:
    """Yield frames from the innermost on, except those like `super().save()`. The outermost always stays."""
    for frame in reversed(stack):
        if "super(" not in frame.source or frame is stack[0]:
            yield frame
