"""Draws the operations of clients as bars, from their start to their end. Those that have no valid order are marked."""

from collections.abc import Iterator
from typing import Final

from simharness.checks.histories.operations import EVENT, Operation, read_operations
from simharness.view.run_story import RunView, text
from simharness.view.time_axis import TimeAxis, seconds, svg
from simharness.view.window import Window

_LEFT: Final = 110
_RIGHT: Final = 40
_ROW: Final = 26
_CHAR: Final = 6


def operation_rows(story: RunView, window: Window, *, width: int) -> str:
    """Return the picture of the operations around the first contradiction, or of the window; empty without operations."""
    lines = story.trace.events
    try:
        operations = read_operations((line.host, line.event) for line in lines)
    except ValueError as error:
        return f"<p>{text(error)}</p>"
    if not operations:
        return ""
    cited = [
        line.at_ns for failure in story.failures for line in failure.evidence if line.kind == EVENT and line.number >= 0
    ]
    wrong = {line.number for failure in story.failures for line in failure.evidence if line.kind == EVENT}
    start_ns, end_ns = window.start_ns, window.end_ns
    if cited:
        margin_ns = (max(cited) - min(cited)) // 4 + 1
        start_ns, end_ns = max(0, min(cited) - margin_ns), min(story.end_ns, max(cited) + margin_ns)
    clients = list(dict.fromkeys(operation.client for operation in operations))
    bottom = 4 + _ROW * len(clients)
    axis = TimeAxis(start_ns, end_ns, _LEFT, width - _RIGHT)

    def bars() -> Iterator[str]:
        for operation in operations:
            began_ns = lines[operation.start].at_ns
            ended_ns = story.end_ns if operation.end is None else lines[operation.end].at_ns
            if began_ns <= end_ns and ended_ns >= start_ns:
                marked = operation.start in wrong
                yield _bar(
                    axis, operation, (began_ns, ended_ns), 4 + _ROW * clients.index(operation.client), marked=marked
                )

    names = [f'<text x="6" y="{18 + _ROW * place}">{text(client[:14])}</text>' for place, client in enumerate(clients)]
    says = "Marked: operations whose results fit no order." if wrong else "Every bar is one operation."
    about = f"Operations of {len(clients)} clients"
    drawn = svg([*axis.ticks(0, bottom), *names, *bars()], width=width, height=bottom + 24, about=about)
    return f'<p>{says}</p><div class="wide">{drawn}</div>'


def _bar(axis: TimeAxis, operation: Operation, times: tuple[int, int], y: int, *, marked: bool) -> str:
    """Draw one operation. An open end is dashed: the client does not know whether it happened."""
    x, width = axis.span(*times)
    call = str(operation).partition(": ")[2]
    says = f"{operation}, {seconds(times[0])} to {'?' if operation.end is None else seconds(times[1])}"
    border = 'stroke="#d55e00" stroke-width="2.5"' if marked else 'stroke="#52606d"'
    dashes = ' stroke-dasharray="4 3"' if operation.end is None else ""
    style = f'fill="{"#ffd27f" if marked else "#e3eef9"}" {border}{dashes}'
    shape = f'<rect x="{x}" y="{y}" width="{max(2, width)}" height="{_ROW - 6}" {style}/>'
    room = (width - 6) // _CHAR
    words = f'<text class="value" x="{x + 4}" y="{y + 14}">{text(call)}</text>' if len(call) <= room else ""
    return f"<g><title>{text(says)}</title>{shape}{words}</g>"
