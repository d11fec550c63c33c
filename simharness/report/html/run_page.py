"""Builds the HTML page of a run, for `simharness view` and for the folder of a failure.

This module gathers the parts and passes them to `templates/run.html`: the list of what led to the
failure (`story/run_story.py`), the sequence diagram or "picture" (`lanes.py`), bar charts of
host states (`charts.py`), and the timeline of operations and faults (`cluster_chart.py`).
"""

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Final

from simharness.report.html.charts import BarChart, Palette, TimeAxis, state_chart
from simharness.report.html.cluster_chart import cluster_chart
from simharness.report.html.lanes import window_picture, zoomable_picture
from simharness.report.html.templating import render
from simharness.report.story import causes
from simharness.report.story.failure_history import Examination, History
from simharness.report.story.record_text import describe_event, is_command
from simharness.report.story.run_report import RunReport
from simharness.report.story.run_story import LISTED_INFLUENCES, Story, peer_names, story_class
from simharness.report.story.states import SampledStates, StateSpan, beliefs_of, sample_states, states_of
from simharness.report.story.timeline import Timeline, TimeWindow
from simharness.search.shrink.causes import REDRAWN_RUNS, Explanation, causes_of
from simharness.simulator.hosts.kind import KindRegistry
from simharness.support.errors import UsageError
from simharness.support.units import seconds

_WIDTH: Final = 1_050
_SVG_FILE_WIDTH: Final = 900
_PIXELS_PER_MESSAGE: Final = 16
_MAX_OPENING_MESSAGES: Final = 500
_MAX_FIELDS: Final = 6


class RunPage:
    """The page of a run, and its parts. They share the hosts' states, which take another run to sample.

    Args:
        run: The run.
        kinds: The host kinds; the run is repeated for its snapshots.
        start_ns: The start of the time span that is shown first. By default, it is chosen automatically.
        end_ns: The end of that span.
        only: If not empty, show only the messages and events of these peers.
        segments: Whether to show minor messages, such as TCP segments without a whole message.
        examination: The results of further runs, which the page shows too.
    """

    def __init__(
        self,
        run: RunReport,
        kinds: KindRegistry,
        *,
        start_ns: int | None = None,
        end_ns: int | None = None,
        only: Sequence[str] = (),
        segments: bool = False,
        examination: Examination | None = None,
    ) -> None:
        self._run = run
        self._kinds = kinds
        self._examination = examination or Examination()
        self._has_chosen_span = start_ns is not None or end_ns is not None
        self._story = story_class(run.trace.scenario)(run, only, segments=segments)
        self._window = self._story.timeline.around(start_ns, end_ns)
        self._samples = sample_states(run, kinds, self._window.start_ns, self._window.end_ns)

    def html(self, fields: Sequence[str] = (), explanation: Explanation | None = None) -> str:
        """Return the whole page.

        Args:
            fields: The snapshot fields to chart. By default, the first few fields that change.
            explanation: Which faults the failure needs, and when it became certain.

        Raises:
            UsageError: If one of the `fields` never changes, or does not exist.
        """
        states = states_of(self._run, self._kinds, self._samples)
        span = None if self._has_chosen_span else self._story.opening_span()
        return render_page(
            self._story, self._window, self._samples, states, self.history, fields, explanation, span=span
        )

    def svg(self) -> str:
        """Return only the picture, as an SVG file."""
        states = states_of(self._run, self._kinds, self._samples)
        picture = window_picture(self._window, states, Palette(), self._run.first_failure, width=_SVG_FILE_WIDTH)
        return render("lanes.svg", picture=picture, seconds=seconds)

    @cached_property
    def history(self) -> History:
        """The list "What led to it". It is empty if nothing has failed."""
        failure = self._run.first_failure
        if failure is None:
            return History()
        return self._story.history(self._samples, failure)._replace(examination=self._examination)


def history_of(run: RunReport, kinds: KindRegistry) -> History:
    """Return only `RunPage.history`. If nothing has failed, the run is not repeated."""
    return History() if run.first_failure is None else RunPage(run, kinds).history


def _opening_part(timeline: Timeline, window: TimeWindow, span: tuple[int, int] | None) -> tuple[TimeWindow, int]:
    """Return the part of the picture that is drawn first, and its width in pixels.

    We prefer `span` if it is small enough, because its labels then suit the page's initial zoom.
    """
    if span is not None:
        start_ns, end_ns = span
        span_window = timeline.between(start_ns, end_ns)
        is_complete = span_window.end_ns == end_ns
        if is_complete and len(span_window.messages) <= _MAX_OPENING_MESSAGES:
            return span_window, _WIDTH
    return window, max(_WIDTH, _PIXELS_PER_MESSAGE * len(window.messages))


def render_page(
    story: Story,
    window: TimeWindow,
    samples: SampledStates,
    states: Mapping[str, Sequence[StateSpan]],
    history: History,
    fields: Sequence[str] = (),
    explanation: Explanation | None = None,
    *,
    span: tuple[int, int] | None = None,
) -> str:
    """Render the page. It opens on `span` if given, or else on `window`. `states` colour the peers' lanes."""
    run = story.run
    timeline = story.timeline
    palette = Palette()
    opening, width = _opening_part(timeline, window, span)
    # The picture chooses its colours first, and the charts reuse them.
    picture = zoomable_picture(timeline, opening, states, palette, width=width)
    beliefs = _belief_chart(timeline, samples, palette)
    field_rows = samples.fields()
    field_charts = {
        name: state_chart(run, field_rows[name], palette, width=_WIDTH, description=f"{name} of each peer")
        for name in _choose_fields([*field_rows], fields)
    }
    opening_chart = None
    whole_chart = None
    operations_error = ""
    try:
        opening_chart = cluster_chart(story, *(span or (window.start_ns, window.end_ns)), width=_WIDTH)
        whole_chart = cluster_chart(story, 0, run.end_ns, width=_WIDTH)
    except ValueError as error:
        operations_error = str(error)
    curve_axis = None  # for the curve that shows when the failure became certain
    if explanation is not None:
        curve_axis = TimeAxis(0, max(explanation.failure.at_ns, 1), left=60, right=_WIDTH - 30)
    template = story.page_template()
    return render(
        template.name,
        run=run,
        summary=_summarise(timeline),
        peer_names=peer_names(run.trace.scenario),
        has_causes=any(causes_of(run.trace.scenario)),
        explanation=explanation,
        curve_axis=curve_axis,
        history=history,
        influence_count=len(timeline.influences),
        picture=picture,
        opening_span=span,
        cluster_chart=opening_chart,
        whole_cluster_chart=whole_chart,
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
        **template.values,
    )


def _summarise(timeline: Timeline) -> str:
    """Return the run in one line."""
    run = timeline.run
    scenario = run.trace.scenario
    counts = {
        "peer": len(scenario.peers),
        "message": len(run.messages),
        "fault": len(timeline.faults),
        "command": sum(is_command(event) and event.event.get("type") == "invoke" for event in run.trace.events),
        "failed check": len(run.failures),
    }
    if not counts["command"]:
        del counts["command"]
    totals = ", ".join(f"{count} {noun}{'' if count == 1 else 's'}" for noun, count in counts.items())
    return f"Seed {scenario.seed}, {seconds(run.end_ns)} of virtual time, {totals}."


def _belief_chart(timeline: Timeline, samples: SampledStates, palette: Palette) -> BarChart | None:
    """Chart each peer's view of the other peers. Pairs that the failure's evidence mentions come first."""
    run = timeline.run
    only = timeline.only
    evidence = () if run.first_failure is None else run.first_failure.first_evidence
    cited = {(event.host, value) for event in evidence for value in event.event.values() if isinstance(value, str)}
    pairs = [
        (observer, subject)
        for subject in timeline.members
        for observer in timeline.members
        if observer != subject and (not only or observer in only or subject in only)
    ]
    rows = beliefs_of(run, samples, sorted(pairs, key=lambda pair: pair not in cited))
    description = "The state that each peer holds for others"
    return state_chart(run, rows, palette, width=_WIDTH, description=description) if rows else None


def _choose_fields(changing: Sequence[str], wanted: Sequence[str]) -> Sequence[str]:
    for name in wanted:
        if name not in changing:
            rule = f"no state snapshot has a field {name!r} that changes; these do: {', '.join(changing) or 'none'}"
            raise UsageError("--field", rule)
    return [name for name in changing if name in wanted] if wanted else changing[:_MAX_FIELDS]
