"""The HTML page that shows two runs, one above the other, at their first difference."""

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple

from simharness.model.call_trace import Message
from simharness.model.checks import Event
from simharness.model.host import KindRegistry
from simharness.model.records import ENGINE_EVENTS
from simharness.view import page_frame
from simharness.view.event_states import states_of
from simharness.view.lanes import describe, lanes
from simharness.view.run_page import DETAILS, SCRIPT, STYLE, WIDTH, summarise
from simharness.view.run_story import Fault, RunView, describe_event, faults_of, text
from simharness.view.sampled_states import sample_states
from simharness.view.state_rows import Palette
from simharness.view.time_axis import seconds
from simharness.view.window import Timeline, Window
from simharness.view.zooming import BUTTONS


class Step(NamedTuple):
    """An event of a host, or a message, in the order of time."""

    at_ns: int
    about: tuple[object, ...]
    """The same step of another run has an equal value."""
    shown: Event | Message


def first_difference(one: RunView, two: RunView) -> tuple[Step | None, Step | None] | None:
    """Return the first step in which two runs differ; None on the side of a run that has ended, or if there is no difference."""
    pairs = zip_longest(_steps(one), _steps(two))
    return next((pair for pair in pairs if None in pair or pair[0][:2] != pair[1][:2]), None)


def _steps(story: RunView) -> list[Step]:
    steps = [
        Step(line.at_ns, (line.host, line.event), line)
        for line in story.trace.events
        if line.host is not None and line.kind not in ENGINE_EVENTS
    ]
    steps += [
        Step(one.sent_at_ns, (one.source, one.target, one.wire, one.ended_at_ns, one.lost), one)
        for one in story.messages
    ]
    return sorted(steps, key=lambda step: step.at_ns)


def compare_runs(
    names: Sequence[str],
    stories: Sequence[RunView],
    kinds: KindRegistry,
    *,
    start_ns: int | None = None,
    end_ns: int | None = None,
    only: Sequence[str] = (),
    segments: bool = False,
) -> str:
    """Return the page of two runs.

    Args:
        names: The names of the runs.
        stories: The two runs.
        kinds: The host kinds.
        start_ns: The start of both pictures; None: shortly before the first difference.
        end_ns: The end of both pictures; None: after the first failure, if that is near.
        only: Show the messages and events of these peers; empty: of all.
        segments: Whether to show TCP segments without a whole message.
    """
    found = first_difference(*stories)
    differ_ns = None if found is None else min(step.at_ns for step in found if step is not None)
    timelines = [Timeline(story, only, segments=segments) for story in stories]
    windows = [timeline.around(start_ns, end_ns, focus_ns=differ_ns) for timeline in timelines]
    start_ns, end_ns = min(one.start_ns for one in windows), max(one.end_ns for one in windows)
    windows = [timeline.between(start_ns, end_ns) for timeline in timelines]
    width = max(WIDTH, 16 * max(len(window.messages) for window in windows))
    peers = list(dict.fromkeys(peer for window in windows for peer in window.peers))
    pictures, palette = [], Palette()
    for name, story, window in zip(names, stories, windows, strict=True):
        states = states_of(story, kinds, sample_states(story, kinds, start_ns, end_ns))
        alike = window._replace(peers=peers, start_ns=start_ns, end_ns=end_ns)
        drawn = lanes(alike, states, palette, story.first_failure, width=width, differ_ns=differ_ns)
        pictures.append(f'<h3>{text(name)}</h3><div class="wide together">{drawn}</div>')
    rows = "".join(_row(*row) for row in _table(stories, found, windows))
    head = "".join(f"<th>{text(name)}</th>" for name in names)
    return page_frame.page(
        f"{names[0]} and {names[1]}",
        f'<section><h2>What differs</h2><div class="wide"><table><tr><th></th>{head}</tr>{rows}</table></div></section>'
        f"<section><h2>Messages</h2><p>{seconds(start_ns)} to {seconds(end_ns)}. The blue line marks the first difference.</p>"
        f"{BUTTONS}{''.join(pictures)}{DETAILS}</section>",
        script=SCRIPT.read_text("utf-8"),
        style=STYLE,
    )


def _row(title: str, cells: Sequence[str]) -> str:
    return f"<tr><th>{title}</th>{''.join(f'<td>{text(cell)}</td>' for cell in cells)}</tr>"


def _table(
    stories: Sequence[RunView], found: tuple[Step | None, Step | None] | None, windows: Sequence[Window]
) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield the rows of the table: a title, and a text for each run."""
    yield "run", [summarise(story) for story in stories]
    yield "result", ["; ".join(failure.claim for failure in story.failures) or "nothing failed" for story in stories]
    faults = [[_describe_fault(fault) for fault in faults_of(story.trace, story.end_ns)] for story in stories]
    others = [
        [fault for fault in mine if fault not in theirs] for mine, theirs in zip(faults, reversed(faults), strict=True)
    ]
    if any(others):
        yield "only here", ["; ".join(mine) or "no fault" for mine in others]
    steps = ("no difference", "no difference") if found is None else map(_describe_step, found, windows)
    yield "first difference", list(steps)


def _describe_fault(fault: Fault) -> str:
    return f"{fault.peer or 'network'}: {fault.label}, {seconds(fault.start_ns)} to {seconds(fault.end_ns)}"


def _describe_step(step: Step | None, window: Window) -> str:
    if step is None:
        return "nothing more happens"
    if isinstance(step.shown, Message):
        return describe(step.shown, window.members)
    return f"{seconds(step.at_ns)}  {step.shown.host}: {describe_event(step.shown)}"
