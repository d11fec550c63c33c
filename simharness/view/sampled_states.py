"""The states of hosts over time: fields of their snapshots, and their views of other peers.

Snapshots change no event, so the run is repeated with many of them.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.bundle.event_encoding import snapshot_object
from simharness.checks.checker import SnapshotView
from simharness.model.canonical_json import readable
from simharness.model.host import KindRegistry
from simharness.model.scenario import SnapshotDecl
from simharness.run import simulate
from simharness.view.run_story import RunView

_EVENLY: Final = 300
"""Snapshots of each host, spread evenly over the run."""
_MAX_SNAPSHOTS: Final = 20_000
"""The most snapshots of all hosts together."""
_FEW: Final = 6
"""The most values of a text field that counts as a state."""


class Span(NamedTuple):
    """A time in which a value stayed the same."""

    start_ns: int
    end_ns: int
    value: str


class Row(NamedTuple):
    """The values of one field of one host."""

    label: str
    spans: Sequence[Span]

    @property
    def changes(self) -> bool:
        """Whether there is more than one value."""
        return len({span.value for span in self.spans}) > 1


class SampledStates:
    """The snapshots of every host at many times."""

    def __init__(self, times: Sequence[int], hosts: Mapping[str, Mapping[int, dict[str, Any]]], end_ns: int) -> None:
        self._times, self._hosts, self._end_ns = times, hosts, end_ns
        self._fields = {
            host: {at_ns: dict(_fields(body, "")) for at_ns, body in shown.items()} for host, shown in hosts.items()
        }

    def fields(self) -> dict[str, list[Row]]:
        """Return the fields with a single value that change, each with a row for every host that has it."""
        names = dict.fromkeys(name for shown in self._fields.values() for fields in shown.values() for name in fields)
        found = {}
        for name in names:
            rows = [self._row(host, shown, name) for host, shown in self._fields.items()]
            rows = [row for row in rows if row.spans]
            often = max(len(row.spans) for row in rows)
            if any(row.changes for row in rows) and often <= max(_FEW, len(self._times) // 4):
                found[name] = rows
        return found

    def beliefs(self, pairs: Iterable[tuple[str, str]]) -> list[Row]:
        """Return the states that hosts hold for other peers, for each pair of an observer and another peer in which it changes."""
        peers = list(self._hosts)
        views = {
            host: {at_ns: _views(body, peers) for at_ns, body in shown.items()} for host, shown in self._hosts.items()
        }
        rows = [
            self._row(f"{observer} on {subject}", views[observer], subject)
            for observer, subject in pairs
            if observer in views
        ]
        return [row for row in rows if row.changes]

    def states(self) -> dict[str, Sequence[Span]]:
        """Return the state of each host: the first text field that changes and has few values, or a flag where it is true."""
        found: dict[str, Sequence[Span]] = {}
        for name, rows in self.fields().items():
            values = {span.value for row in rows for span in row.spans}
            if values <= {"true", "false"}:
                raised = {row.label: [span for span in row.spans if span.value == "true"] for row in rows}
                found = {
                    label: [span._replace(value=name) for span in spans] for label, spans in raised.items()
                } | found
            elif len(values) <= _FEW and not any(value.lstrip("-").isdigit() for value in values):
                found = {row.label: row.spans for row in rows} | found
        return found

    def restarts(self) -> list[tuple[int, str, str]]:
        """Return when which hosts were back after a restart, and which of their fields had another value than before."""
        names, found = self.fields(), []
        for host, shown in self._fields.items():
            last: Mapping[str, Any] | None = None
            down = False
            for at_ns in self._times:
                if at_ns not in shown:
                    down = last is not None
                    continue
                now = shown[at_ns]
                if down and last is not None:
                    fields = [name for name in names if last.get(name) != now.get(name)]
                    changed = [
                        f"{name} {readable(last.get(name))} -> {readable(now.get(name))}" for name in fields[:_FEW]
                    ]
                    found += [(at_ns, host, f"back up, {', '.join(changed)}")] if changed else []
                last, down = now, False
        return found

    def _row(self, label: str, shown: Mapping[int, Mapping[str, Any]], name: str) -> Row:
        """Join equal values. A time without a snapshot, because the host was down, ends the span."""
        spans: list[Span] = []
        start_ns, current = 0, None
        for at_ns in self._times:
            value = shown[at_ns].get(name) if at_ns in shown else None
            words = None if value is None else readable(value)
            if words != current:
                if current is not None:
                    spans.append(Span(start_ns, at_ns, current))
                start_ns, current = at_ns, words
        if current is not None:
            spans.append(Span(start_ns, self._end_ns, current))
        return Row(label, spans)


def sample_states(story: RunView, kinds: KindRegistry, start_ns: int, end_ns: int) -> SampledStates:
    """Run a scenario again, with snapshots at even distances and after each call.

    A live run has only the snapshots of its bundle. In a long run, only the calls between `start_ns` and `end_ns` have a snapshot.
    """
    scenario, last_ns = story.trace.scenario, story.end_ns
    if story.snapshots is not None:
        return SampledStates(
            sorted({at_ns for taken in story.snapshots.values() for at_ns in taken}), story.snapshots, last_ns
        )
    calls = {call.at_ns + 1 for call in story.calls if call.at_ns < last_ns}
    if len(calls) * len(scenario.peers) > _MAX_SNAPSHOTS:
        calls = {at_ns for at_ns in calls if start_ns < at_ns <= end_ns + 1}
    ordered = sorted(calls | {place * last_ns // _EVENLY for place in range(_EVENLY)})
    ordered = ordered[:: 1 + len(ordered) * len(scenario.peers) // _MAX_SNAPSHOTS]
    snapshots = tuple(SnapshotDecl(at_ns=at_ns) for at_ns in ordered)
    again = replace(
        scenario,
        snapshots=snapshots,
        assertions=(),
        early_terminate_on_all_assertions_resolved=False,
        duration_ns=last_ns,
    )
    hosts: dict[str, dict[int, dict[str, Any]]] = {peer.id: {} for peer in scenario.peers}
    for record, _ in simulate(again, kinds, wanted_events=frozenset(), catch_abort=True).ordered.snapshots:
        hosts[record.host_id][record.virtual_time_ns] = snapshot_object(record)
    return SampledStates(ordered, hosts, last_ns)


def _fields(body: Mapping[str, Any], prefix: str) -> Iterator[tuple[str, Any]]:
    """Yield the fields with a single value, those of inner objects as `outer.inner`."""
    for name, value in body.items():
        if isinstance(value, Mapping):
            yield from _fields(value, f"{prefix}{name}.")
        elif not isinstance(value, list) and value is not None:
            yield f"{prefix}{name}", value


def _views(body: dict[str, Any], peers: Sequence[str]) -> Mapping[str, Any]:
    """Return the states that a snapshot gives for other peers: those of `peers`, or of any object from peer ids to texts."""
    if states := SnapshotView(body).states:
        return states
    tables = [value for value in body.values() if isinstance(value, dict) and value]
    return next(
        (table for table in tables if all(key in peers and type(value) is str for key, value in table.items())), {}
    )
