"""The states of peers, by the events that hosts record."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from simharness.model.checks import Event
from simharness.model.host import KindRegistry
from simharness.model.records import ENGINE_EVENTS
from simharness.view.run_story import NOT_DRAWN_AS_POINTS, RunView
from simharness.view.sampled_states import SampledStates, Span

_MAX_KINDS: Final = 6
"""The most kinds of events that count as states."""


def states_of(story: RunView, kinds: KindRegistry, samples: SampledStates) -> Mapping[str, Sequence[Span]]:
    """Return the states of each peer: those that its kind declares, or else a field of the snapshots, or else its last event."""
    kind_of = {peer.id: kinds.get(peer.kind) for peer in story.trace.scenario.peers}

    def declared(line: Event) -> tuple[str, str] | None:
        kind = kind_of[str(line.host)]
        return None if kind is None else kind.state_of(str(line.host), line.event)

    found = {**samples.states(), **_spans(story, declared)}
    if found:
        return found
    names = _alternating(story)
    if not 1 < len(names) <= _MAX_KINDS:
        return {}
    return _spans(story, lambda line: (str(line.host), line.kind) if line.kind in names else None)


def _alternating(story: RunView) -> set[str]:
    """Return the kinds of events that mostly follow another kind at their host, as `Locked` and `Released` do."""
    count: Counter[str] = Counter()
    repeated: Counter[str] = Counter()
    last: dict[str, str] = {}
    for line in story.trace.events:
        if line.host is not None and line.kind not in (*ENGINE_EVENTS, *NOT_DRAWN_AS_POINTS):
            count[line.kind] += 1
            repeated[line.kind] += last.get(line.host) == line.kind
            last[line.host] = line.kind
    return {kind for kind in count if 2 * repeated[kind] < count[kind]}


def _spans(story: RunView, read: Callable[[Event], tuple[str, str] | None]) -> dict[str, Sequence[Span]]:
    """Return the times between events with a state. A kill ends the state of its peer."""
    found: dict[str, list[Span]] = {}
    for line in story.trace.events:
        if line.kind == "Mutation" and line.event["mutation"]["kind"] == "peer_kill":
            report: tuple[str, str] | None = (line.event["mutation"]["peer"], "")
        else:
            report = read(line) if line.host is not None and line.kind not in ENGINE_EVENTS else None
        if report is None:
            continue
        peer, state = report
        spans = found.setdefault(peer, [])
        if not spans or spans[-1].value != state:
            if spans:
                spans[-1] = spans[-1]._replace(end_ns=line.at_ns)
            spans.append(Span(line.at_ns, story.end_ns, state))
    lasting = {
        peer: [span for span in spans if span.value and span.end_ns > span.start_ns] for peer, spans in found.items()
    }
    return {peer: spans for peer, spans in lasting.items() if spans}
