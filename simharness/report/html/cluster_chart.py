"""Lays out the timeline of the run page: a lane for each member, with its roles, actions, faults and operations.

An operation is drawn in the lane of the member that it asked, or else in the lane of its client. A lane has
as many rows as it needs to keep bars and their labels apart.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from simharness.report.html.charts import RIGHT_MARGIN, Bar, BarChart, TimeAxis, text_if_it_fits, text_width
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.run_report import RunReport
from simharness.report.story.run_story import Period, Story, peer_names
from simharness.report.story.short_text import cut
from simharness.simulator.checks.histories.proof import RecordedOperation, recorded_operations
from simharness.support.units import seconds

_FILLS: Final = {
    "ok": "#9ccbea",
    "refused": "#e8915b",
    "unknown": "#ffe9a8",
    "fault": "#cbd2d9",
    "action": "#d5bdf0",
    "leader": "#7cc596",
    "follower": "#dcefe2",
    "no leader": "#f7c6cf",
}
_ROLE_FILL: Final = "#e8eef5"
_OUTLINE: Final = {"stroke": "#52606d", "stroke-width": "0.5"}
_PROOF_OUTLINE: Final = {"stroke": "#c0001a", "stroke-width": "2"}
_FAULT_SHADE: Final = {"fill": "#52606d", "fill-opacity": "0.12", "pointer-events": "none"}
_LANE_LINE: Final = {"fill": "#9aa5b1"}
_NO_PAINT: Final = {"fill": "none"}
_DISTURBANCES: Final = ("fault", "action")
_MAX_NAME_CHARS: Final = 14
_MAX_LABEL_CHARS: Final = 60
_MAX_LABELLED_FAULTS: Final = 12

# Sizes in pixels.
_NAME_WIDTH: Final = 110
_ROW_HEIGHT: Final = 19
_BAR_HEIGHT: Final = 16
_MIN_BAR_WIDTH: Final = 3
_BASELINE: Final = 12
_PADDING: Final = 4


class _Span(NamedTuple):
    """Something that lasts for a time in one lane."""

    lane: str
    start_ns: int
    end_ns: int
    kind: str
    """A key of `_FILLS`, or a role."""
    text: str
    title: str
    is_proof: bool = False
    row: str = ""
    """Spans with the same value may share a row. By default, those of one kind do."""


def cluster_chart(story: Story, start_ns: int, end_ns: int, *, width: int) -> BarChart | None:
    """Return the timeline between two times, or None if the run has neither members nor operations.

    Raises:
        ValueError: If the events of the operations are malformed.
    """
    run = story.run
    members = story.roles()
    operations = _operation_spans(run)
    if not members and not operations:
        return None
    spans = [*_role_spans(members), *_fault_spans(story.charted_faults()), *operations]
    peers = [peer.id for peer in run.trace.scenario.peers]
    used_lanes = dict.fromkeys([*members, *(span.lane for span in spans)])
    lanes = dict.fromkeys([*(peer for peer in peers if peer in used_lanes), *used_lanes])
    visible = [span for span in spans if span.start_ns <= end_ns and span.end_ns >= start_ns]
    labels_faults = sum(span.kind in _DISTURBANCES for span in visible) <= _MAX_LABELLED_FAULTS

    axis = TimeAxis(start_ns, end_ns, _NAME_WIDTH, width - RIGHT_MARGIN)
    display_names = peer_names(run.trace.scenario)
    names = []
    bars = []
    top = 0
    for name in lanes:
        names.append((top + _PADDING + _BASELINE, cut(display_names.get(name, name), _MAX_NAME_CHARS)))
        lane = _Lane(axis, top)
        for span in visible:
            if span.lane == name:
                lane.add(span, needs_label=span.is_proof or (span.kind in _DISTURBANCES and labels_faults))
        bars += lane.finish()
        top = lane.bottom
    fills = _FILLS | {span.kind: _fill(span) for span in spans}
    return BarChart(
        description=f"Timeline of {', '.join(lanes)}",
        axis=axis,
        width=width,
        bottom=top,
        padding=_PADDING,
        labels=names,
        bars=bars,
        legend=[(kind, fill) for kind, fill in fills.items() if any(span.kind == kind for span in spans)],
        has_marks=any(span.is_proof for span in spans),
    )


class _Lane:
    """The bars of one lane. Add the roles, the faults and the operations in this order, then call `finish`."""

    def __init__(self, axis: TimeAxis, top: int) -> None:
        self._axis = axis
        self._top = top
        self._bars: list[Bar] = []
        self._fault_extents: list[tuple[int, int]] = []
        self._rows: list[tuple[str, int]] = []
        """For each row, the group of its bars and the x position from which it is free."""

    @property
    def bottom(self) -> int:
        """The y position at which the next lane begins."""
        return self._top + max(1, len(self._rows)) * _ROW_HEIGHT + 2 * _PADDING

    def add(self, span: _Span, *, needs_label: bool) -> None:
        """Add a bar. If it `needs_label` and is too short for its text, the text goes beside it."""
        x, length = self._axis.extent(span.start_ns, span.end_ns)
        left = x
        right = x + length
        length = max(length, _MIN_BAR_WIDTH)
        text = cut(span.text, _MAX_LABEL_CHARS)
        inner_text = text_if_it_fits(text, length, padding=2 * _PADDING)
        while span.row and not inner_text and ", " in text:  # a status has its most important fields first
            text = text.rpartition(", ")[0]
            inner_text = text_if_it_fits(text, length, padding=2 * _PADDING)
        label_x = None
        label_width = text_width(text) + 4 * _PADDING
        if needs_label and not inner_text:
            fits_after = x + length + label_width <= self._axis.right + RIGHT_MARGIN
            label_x = x + length if fits_after else x - label_width
            left = min(left, label_x)
            right = max(right, label_x + label_width)

        y = self._top + _PADDING + _ROW_HEIGHT * self._take_row(span, left, right)
        self._bars.append(Bar(x, y, length, _BAR_HEIGHT, _paint(span), span.title, inner_text))
        if label_x is not None:
            self._bars.append(Bar(label_x, y, label_width, _BAR_HEIGHT, _NO_PAINT, span.title, text))
        if span.kind == "fault":
            self._fault_extents.append((x, length))

    def _take_row(self, span: _Span, left: int, right: int) -> int:
        """Return the first row that is free from `left` on, and has bars of the same group."""
        group = "operation" if span.kind in ("ok", "refused", "unknown") else span.row or span.kind
        if span.is_proof:
            group = "proof"
        for index, (row_group, free_from) in enumerate(self._rows):
            if row_group == group and free_from <= left:
                self._rows[index] = (group, right)
                return index
        self._rows.append((group, right))
        return len(self._rows) - 1

    def finish(self) -> list[Bar]:
        """Return the bars, on top of a shade for each fault and the line below the lane."""
        height = self.bottom - self._top
        shades = [Bar(x, self._top, length, height, _FAULT_SHADE, "", "") for x, length in self._fault_extents]
        line = Bar(0, self.bottom, self._axis.right, 1, _LANE_LINE, "", "")
        # In a long run, many operations fall on the same pixels. One of them is enough.
        distinct = {(bar.x, bar.y, bar.width, bar.paint["fill"]): bar for bar in self._bars}
        return [*shades, line, *distinct.values()]


def _fill(span: _Span) -> str:
    return _FILLS.get(span.kind, _ROLE_FILL)


def _paint(span: _Span) -> Mapping[str, str]:
    paint = {"fill": _fill(span), **(_PROOF_OUTLINE if span.is_proof else _OUTLINE)}
    if span.kind == "unknown":
        paint["stroke-dasharray"] = "4 3"
    return paint


def _role_spans(roles: Mapping[str, Sequence[Period]]) -> list[_Span]:
    return [
        _Span(
            member,
            period.start_ns,
            period.end_ns,
            period.role,
            period.label or period.role,
            period.description,
            row=period.row,
        )
        for member, periods in roles.items()
        for period in periods
    ]


def _fault_spans(faults: Sequence[FaultSpan]) -> list[_Span]:
    spans = []
    for fault in faults:
        title = f"{fault.label}, {seconds(fault.start_ns)} to {seconds(fault.end_ns)}"
        lanes = fault.targets or ("network",)
        spans += [_Span(lane, fault.start_ns, fault.end_ns, "fault", fault.label, title) for lane in lanes]
    return spans


def _operation_spans(run: RunReport) -> list[_Span]:
    """Return the operations. Those of a proof have its numbers, and those that another check cites are marked too."""
    proof = None if run.first_failure is None else run.first_failure.proof
    proof_operations: Sequence[RecordedOperation] = () if proof is None else proof.operations
    number_in_proof = {recorded.invocation.number: number for number, recorded in enumerate(proof_operations, 1)}
    # A failed step only cites its latest commands, which may be valid.
    cited = [event.number for failure in run.failures if not failure.steps for event in failure.evidence]

    spans = []
    for recorded in recorded_operations(run.trace.events):
        operation = recorded.operation
        outcome = "unknown"
        if operation.end is not None:
            outcome = "refused" if operation.is_refused else "ok"
        number = number_in_proof.get(recorded.invocation.number)
        call = recorded.call_text
        span = _Span(
            lane=operation.member or str(operation.client),
            start_ns=recorded.invocation.at_ns,
            end_ns=run.end_ns if recorded.completion is None else recorded.completion.at_ns,
            kind=outcome,
            text=call if number is None else f"{number}. {call}",
            title=f"{recorded}, {recorded.times}",
            is_proof=number is not None or recorded.is_among(cited),
        )
        spans.append(span)
    return spans
