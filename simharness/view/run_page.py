"""The HTML page of a run: what broke, what led to it, the picture around it, and what hosts held to be true."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from simharness.model.checks import Event
from simharness.model.errors import UsageError
from simharness.model.host import KindRegistry
from simharness.shrink.causes import Explanation, causes_of
from simharness.view import page_frame
from simharness.view.causes_section import causes_section
from simharness.view.client_operations import operation_rows
from simharness.view.event_states import states_of
from simharness.view.failure_history import LISTED, failure_history
from simharness.view.lanes import lanes
from simharness.view.run_story import (
    RunView,
    describe_event,
    faults_of,
    text,
)
from simharness.view.sampled_states import SampledStates, Span, sample_states
from simharness.view.state_rows import Palette, legend, state_rows
from simharness.view.time_axis import seconds
from simharness.view.window import Timeline, Window
from simharness.view.zooming import zoomable

_MAX_ROWS: Final = 60
"""The most rows of a picture of states."""
_MAX_FIELDS: Final = 6
WIDTH: Final = 1_050
_PICTURE_WIDTH: Final = 900
DETAILS: Final = (
    '<p id="says" aria-live="polite">Point at an arrow, a dot or a bar, or touch it, to read its details here.</p>'
)
SCRIPT: Final = Path(__file__).with_name("run_page.js")
STYLE: Final = """
.part:has(> g:not(:empty)) > rect, .narrow text:not(.cross) { display: none; } .together { touch-action: pan-x pan-y; }
.key { padding: .1rem .5rem; font-size: .85rem; }
.dim { fill-opacity: .2; stroke-opacity: .2; } .lanes .dim .sent:last-of-type { marker-end: none; }
.dim text:not(.cross) { display: none; }
.steps { display: flex; gap: .6rem; align-items: center; }
#says { position: sticky; bottom: 0; min-height: 3.2em; margin: 0; max-width: none; padding: .4rem .6rem; background: #eef2f6; }
#says { font-size: .85rem; border-top: 1px solid #9aa5b1; overflow-wrap: anywhere; }
h1, h3, code, p, .causes td:last-child { overflow-wrap: anywhere; } .causes { min-width: 0; margin-top: .5rem; }
.causes td:first-child { white-space: nowrap; } tr.broken { background: #fbdcdc; } tr.fault { background: #e4e7eb; }
@media (max-width: 48rem) {
  .causes tr { display: block; padding: .3rem; border-bottom: 1px solid #e4e7eb; }
  .causes td { display: inline; padding: 0 .4rem 0 0; border: 0; } .causes td:nth-child(2) { font-weight: 600; }
}
"""


def draw_run(  # the options of `simharness view`
    story: RunView,
    kinds: KindRegistry,
    *,
    start_ns: int | None = None,
    end_ns: int | None = None,
    only: Sequence[str] = (),
    fields: Sequence[str] = (),
    explanation: Explanation | None = None,
    alone: bool = False,
    segments: bool = False,
) -> str:
    """Return the page of a run, or the picture `alone` as an SVG file.

    Args:
        story: The run.
        kinds: The host kinds; the run is repeated for its snapshots.
        start_ns: The start of the picture; None: about 60 messages around the first failure.
        end_ns: The end of the picture.
        only: Show the messages and events of these peers; empty: of all.
        fields: The snapshot fields to show; empty: the first ones that change.
        explanation: Which faults the failure needs, and from when on it was certain.
        alone: Whether to return the picture without the page.
        segments: Whether to show TCP segments without a whole message.
    """
    timeline = Timeline(story, only, segments=segments)
    window = timeline.around(start_ns, end_ns)
    samples = sample_states(story, kinds, window.start_ns, window.end_ns)
    states = states_of(story, kinds, samples)
    if alone:
        return lanes(window, states, Palette(), story.first_failure, width=_PICTURE_WIDTH) + "\n"
    return page(timeline, window, samples, states, fields, explanation)


def page(
    timeline: Timeline,
    window: Window,
    samples: SampledStates,
    states: Mapping[str, Sequence[Span]],
    fields: Sequence[str] = (),
    explanation: Explanation | None = None,
) -> str:
    """Return the page of a run that opens at a window.

    `states` are drawn in the lanes of the peers. `fields` are the snapshot fields to show; without them, these are the first ones
    that change.
    """
    story = timeline.story
    width = max(WIDTH, 16 * len(window.messages))
    palette = Palette()
    sections = {
        "What broke": _what_broke(story),
        "Which faults matter": causes_section(explanation, width=WIDTH) if explanation else "",
        "What led to it": _history(timeline, samples),
        "Messages": f"{_controls(timeline)}{zoomable(timeline, window, states, palette, width=width)}{DETAILS}",
        "Client operations": operation_rows(story, window, width=WIDTH),
        "Who believes what": _beliefs(timeline, samples, palette),
        "State of each peer": _fields(story, samples, fields, palette),
    }
    body = "\n".join(f"<section><h2>{title}</h2>{content}</section>" for title, content in sections.items() if content)
    return page_frame.page(
        f"Run of {story.trace.scenario.name}",
        f'<p class="quiet">{text(summarise(story))}</p>\n{body}',
        script=SCRIPT.read_text("utf-8"),
        style=STYLE,
    )


def summarise(story: RunView) -> str:
    """Return the run in one line."""
    scenario = story.trace.scenario
    counts = {
        "peer": len(scenario.peers),
        "message": len(story.messages),
        "fault": len(faults_of(story.trace, story.end_ns)),
        "failed check": len(story.failures),
    }
    said = ", ".join(f"{count} {noun}{'' if count == 1 else 's'}" for noun, count in counts.items())
    return f"Seed {scenario.seed}, {seconds(story.end_ns)} of virtual time, {said}."


def _what_broke(story: RunView) -> str:
    again = f"<p>Run it again: <code>{text(story.replay)}</code></p>"
    if not story.failures:
        return f"<p>Nothing failed.</p>{again}"
    parts = []
    for failure in story.failures:
        peers = ", ".join(dict.fromkeys(line.host for line in failure.evidence if line.host))
        when = "in the whole run" if failure.at_ns is None else f"at {seconds(failure.at_ns)}"
        parts.append(
            f"<p>{page_frame.chip('Fail')} <strong>{text(failure.claim)}</strong></p>"
            f'<p class="quiet">assertion {text(failure.name)}, {when}{text(f", peer {peers}" if peers else "")}</p>'
            + "".join(f"<p><code>{_sentence(line)}</code></p>" for line in failure.evidence)
        )
    more = "<p><code>simharness explain</code> names the faults that a failure needs.</p>"
    return "".join(parts) + again + (more if any(causes_of(story.trace.scenario)) else "")


def _sentence(line: Event) -> str:
    where = line.host or ("network" if line.number >= 0 else "")
    return text(f"{seconds(line.at_ns)}  {where}  {describe_event(line)}")


def _history(timeline: Timeline, samples: SampledStates) -> str:
    """Return the table of what led to the first failure; empty if nothing failed."""
    story = timeline.story
    failure = story.first_failure
    if failure is None:
        return ""
    rows = [
        _row(one.at_ns, (one.where, one.says), f' class="{one.style}"')
        for one in failure_history(timeline, samples, failure)
    ]
    several = f"<p>Of assertion {text(failure.name)}, which failed first.</p>" if len(story.failures) > 1 else ""
    return f'{several}<table class="causes">{"".join(rows)}</table>' if rows else ""


def _controls(timeline: Timeline) -> str:
    """Return the controls that dim what did not lead to the failure, or has not the text. The script shows them."""
    search = '<label class="steps" hidden>Find text, such as a key: <input type="search" id="search"></label>'
    if not timeline.influences:
        return search
    most = (
        len(timeline.influences) // LISTED
    ).bit_length() + 1  # positions double the number; the last one shows everything
    return (
        f'<label class="steps" hidden>What led to the failure: '
        f'<input type="range" id="influences" data-listed="{LISTED}" min="-2" max="{most}" value="0">'
        f"<output></output></label>{search}"
    )


def _beliefs(timeline: Timeline, samples: SampledStates, palette: Palette) -> str:
    """Draw what each peer held about each other one, in the whole run. The pairs that the evidence names come first."""
    story, only = timeline.story, timeline.only
    evidence = () if story.first_failure is None else story.first_failure.first_evidence
    named = {(line.host, value) for line in evidence for value in line.event.values() if isinstance(value, str)}
    pairs = [
        (observer, subject) for subject in timeline.members for observer in timeline.members if observer != subject
    ]
    chosen = [pair for pair in pairs if not only or pair[0] in only or pair[1] in only]
    rows = samples.beliefs(sorted(chosen, key=lambda pair: pair not in named))
    if not rows:
        return ""
    failed_ns = None if story.first_failure is None else story.first_failure.at_ns
    shown = rows[:_MAX_ROWS]
    more = f" The first {_MAX_ROWS} of {len(rows)}." if len(rows) > _MAX_ROWS else ""
    drawn = state_rows(
        shown, palette, 0, story.end_ns, failed_ns, width=WIDTH, about="The state that each peer holds for others"
    )
    return f'<p>How one peer sees another, where that changes.{more}</p>{legend(rows, palette)}<div class="wide">{drawn}</div>'


def _fields(story: RunView, samples: SampledStates, wanted: Sequence[str], palette: Palette) -> str:
    """Draw some fields of the snapshots, each with a row for every peer.

    Raises:
        UsageError: If one of the fields that are `wanted` never changes, or does not exist.
    """
    found = samples.fields()
    for name in wanted:
        if name not in found:
            rule = f"no snapshot has a field {name!r} that changes; these do: {', '.join(found) or 'none'}"
            raise UsageError("--field", rule)
    chosen = [name for name in found if name in wanted] if wanted else list(found)[:_MAX_FIELDS]
    failed_ns = None if story.first_failure is None else story.first_failure.at_ns
    parts = []
    for name in chosen:
        rows, about = found[name][:_MAX_ROWS], f"{name} of each peer"
        drawn = state_rows(rows, palette, 0, story.end_ns, failed_ns, width=WIDTH, about=about)
        parts.append(f'<h3>{text(name)}</h3><div class="wide">{drawn}</div>')
    others = ", ".join(name for name in found if name not in chosen)
    more = f'<p class="quiet">Others that change, for <code>--field</code>: {text(others)}</p>' if others else ""
    return "".join(parts) + more


def _row(at_ns: int, cells: Sequence[object], attributes: str) -> str:
    listed = "".join(f"<td>{text(cell)}</td>" for cell in cells)
    return f"<tr{attributes}><td>{seconds(at_ns)}</td>{listed}</tr>\n"
