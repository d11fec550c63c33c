"""The HTML page of a run: what broke, what led to it, the messages around it, and the states of hosts."""

from collections.abc import Mapping, Sequence
from typing import Final

from simharness.report.html.charts import BarChart, Palette, TimeAxis, operation_chart, state_chart
from simharness.report.html.lanes import window_picture, zoomable_picture
from simharness.report.html.templating import render
from simharness.report.story import causes
from simharness.report.story.failure_history import LISTED_INFLUENCES, History, failure_history, peer_names
from simharness.report.story.requests import describe_request, requests_of
from simharness.report.story.run_report import RunReport, describe_event, faults_of, is_command, seconds
from simharness.report.story.states import SampledStates, StateSpan, sample_states, states_of
from simharness.report.story.timeline import Timeline, TimeWindow
from simharness.report.story.trial_report import trial_report
from simharness.search.shrink.causes import REDRAWN_RUNS, Explanation, causes_of
from simharness.simulator.hosts.kind import KindRegistry
from simharness.support.errors import UsageError

_WIDTH: Final = 1_050
_SVG_FILE_WIDTH: Final = 900
_PIXELS_PER_MESSAGE: Final = 16
_MAX_OPENING_MESSAGES: Final = 500
_TRIAL_MARGIN_NS: Final = 20_000_000
_MAX_FIELDS: Final = 6
_MAX_REQUESTS: Final = 2_000


def draw_run(
    run: RunReport,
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
        run: The run.
        kinds: The host kinds; the run is repeated for its snapshots.
        start_ns: The start of the picture; None: the page opens on the span from the first fault to the failure.
        end_ns: The end of the picture.
        only: Show the messages and events of these peers; empty: of all.
        fields: The snapshot fields to show; empty: the first ones that change.
        explanation: Which faults the failure needs, and from when on it was certain.
        alone: Whether to return the picture without the page.
        segments: Whether to show TCP segments without a whole message.

    Raises:
        UsageError: If one of the `fields` never changes, or does not exist.
    """
    timeline = Timeline(run, only, segments=segments)
    window = timeline.around(start_ns, end_ns)
    samples = sample_states(run, kinds, window.start_ns, window.end_ns)
    states = states_of(run, kinds, samples)
    if alone:
        picture = window_picture(window, states, Palette(), run.first_failure, width=_SVG_FILE_WIDTH)
        return render("lanes.svg", picture=picture, seconds=seconds)
    span = timeline.fault_to_failure() if start_ns is None and end_ns is None else None
    if start_ns is None and end_ns is None and (trial := trial_report(run)) and trial.rows:
        span = trial.rows[0].at_ns - _TRIAL_MARGIN_NS, min(trial.rows[-1].at_ns + _TRIAL_MARGIN_NS, run.end_ns)
    return render_page(timeline, window, samples, states, fields, explanation, span=span)


def history_of(run: RunReport, kinds: KindRegistry) -> History:
    """Return what the page lists under "What led to it". It is empty if nothing has failed."""
    if run.first_failure is None:
        return History()
    timeline = Timeline(run)
    window = timeline.around(None, None)
    return failure_history(timeline, sample_states(run, kinds, window.start_ns, window.end_ns), run.first_failure)


def render_page(
    timeline: Timeline,
    window: TimeWindow,
    samples: SampledStates,
    states: Mapping[str, Sequence[StateSpan]],
    fields: Sequence[str] = (),
    explanation: Explanation | None = None,
    *,
    span: tuple[int, int] | None = None,
) -> str:
    """Return the page of a run. It opens on a time `span`, or else at the window. `states` are drawn in the lanes of the peers."""
    run, palette = timeline.run, Palette()
    opening, width = window, max(_WIDTH, _PIXELS_PER_MESSAGE * len(window.messages))
    # A span that fits into one part gets labels for the zoom at which the page opens.
    if span and (whole := timeline.between(*span)).end_ns == span[1] and len(whole.messages) <= _MAX_OPENING_MESSAGES:
        opening, width = whole, _WIDTH
    # The picture chooses its colours first, so that the charts use the same.
    picture = zoomable_picture(timeline, opening, states, palette, width=width)
    beliefs = _belief_chart(timeline, samples, palette)
    field_rows = samples.fields()
    field_charts = {
        name: state_chart(run, field_rows[name], palette, width=_WIDTH, description=f"{name} of each peer")
        for name in _choose_fields([*field_rows], fields)
    }
    try:
        operations, operations_error = operation_chart(run, window, width=_WIDTH), ""
    except ValueError as error:
        operations, operations_error = None, str(error)
    return render(
        "run.html",
        run=run,
        summary=_summarise(run),
        peer_names=peer_names(run.trace.scenario),
        has_causes=any(causes_of(run.trace.scenario)),
        explanation=explanation,
        curve_axis=explanation and TimeAxis(0, max(explanation.failure.at_ns, 1), 60, _WIDTH - 30),
        history=run.first_failure and failure_history(timeline, samples, run.first_failure),
        requests=requests_of(run.messages),
        max_requests=_MAX_REQUESTS,
        describe_request=describe_request,
        influence_count=len(timeline.influences),
        picture=picture,
        opening_span=span,
        operations=operations,
        operations_error=operations_error,
        beliefs=beliefs,
        field_charts=field_charts,
        other_fields=[name for name in field_rows if name not in field_charts],
        listed=LISTED_INFLUENCES,
        redrawn_runs=REDRAWN_RUNS,
        width=_WIDTH,
        causes=causes,
        describe_event=describe_event,
        seconds=seconds,
    )


def _summarise(run: RunReport) -> str:
    """Return the run in one line."""
    scenario = run.trace.scenario
    counts = {
        "peer": len(scenario.peers),
        "message": len(run.messages),
        "fault": len(faults_of(run.trace, run.end_ns)),
        "command": sum(is_command(event) and event.event.get("type") == "invoke" for event in run.trace.events),
        "failed check": len(run.failures),
    }
    if not counts["command"]:
        del counts["command"]
    totals = ", ".join(f"{count} {noun}{'' if count == 1 else 's'}" for noun, count in counts.items())
    return f"Seed {scenario.seed}, {seconds(run.end_ns)} of virtual time, {totals}."


def _belief_chart(timeline: Timeline, samples: SampledStates, palette: Palette) -> BarChart | None:
    """Return the state that each peer holds for each other one. The pairs that the evidence names come first."""
    run, only = timeline.run, timeline.only
    evidence = () if run.first_failure is None else run.first_failure.first_evidence
    cited = {(event.host, value) for event in evidence for value in event.event.values() if isinstance(value, str)}
    pairs = [
        (observer, subject)
        for subject in timeline.members
        for observer in timeline.members
        if observer != subject and (not only or observer in only or subject in only)
    ]
    rows = samples.beliefs(sorted(pairs, key=lambda pair: pair not in cited))
    description = "The state that each peer holds for others"
    return state_chart(run, rows, palette, width=_WIDTH, description=description) if rows else None


def _choose_fields(changing: Sequence[str], wanted: Sequence[str]) -> Sequence[str]:
    for name in wanted:
        if name not in changing:
            rule = f"no state snapshot has a field {name!r} that changes; these do: {', '.join(changing) or 'none'}"
            raise UsageError("--field", rule)
    return [name for name in changing if name in wanted] if wanted else changing[:_MAX_FIELDS]
