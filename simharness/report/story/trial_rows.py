"""Lists the statements and calls of a consistency trial, each with the request that has sent it.

Nothing on the wire links a statement to an HTTP request, so senders are found by exclusion. A request sends only while it is open,
only from the peers that serve it, and not while it waits for another statement. A transaction has one sender. A connection may
have several, because pools share them. If a doubt remains, all statements of that connection get the name of the connection.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import permutations
from string import ascii_uppercase
from typing import Final, NamedTuple

from simharness.processes.shared.table_changes import OBSERVED
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.record_text import seconds
from simharness.report.story.requests import abbreviated
from simharness.simulator.engine.call_trace import Request
from simharness.simulator.process_formats.interactions import RequestEffect, interaction_of
from simharness.simulator.scenario.checks import Event
from simharness.simulator.scenario.mutations import Stall
from simharness.support.units import NS_PER_MS

_CONTROL: Final = re.compile(
    r"(?i)\s*(?:(?P<begin>BEGIN|START TRANSACTION)|(?P<end>COMMIT|END|ROLLBACK(?! TO))|ROLLBACK)\b"
)
_SQL: Final = re.compile(r"(?is)\s*(SELECT|INSERT|UPDATE|DELETE FROM|REPLACE|WITH|SAVEPOINT|RELEASE)\b")
_WRITTEN_TABLE: Final = re.compile(r'(?i)\s*(?:UPDATE|INSERT INTO|DELETE FROM)\s+(?:["`\w]+\.)?["`]?(\w+)')
_HTTP: Final = re.compile(r"[A-Z]+ /")
_LITERAL: Final = r"'(?:[^']|'')*'"
_LISTS: Final = re.compile(
    r"(?is)SELECT (.+?) FROM |UPDATE \S+ SET (.+?)(?: WHERE |$)|INSERT [^(]+\((.+?)\) VALUES ?\((.+?)\)"
)
_SHORT_CHARS: Final = 70
_LONG_WAIT_NS: Final = 100 * NS_PER_MS
UNRELATED: Final = 100
"""The rank of a row that a short report omits even if it has room."""


class ReportRow(NamedTuple):
    """One row of a trial. A short report drops the highest `rank` first."""

    at_ns: int
    sender: str
    text: str
    style: str = ""
    rank: int = 0
    is_error: bool = False


def sqlite_calls(events: Sequence[Event], crashes: Sequence[FaultSpan]) -> list[Request]:
    """Return the statements of SQLite as requests. Their connections are negative, unlike those of TCP."""
    calls: list[Request] = []
    is_open: dict[tuple[str, int], bool] = {}
    deaths = [(fault.peer, fault.start_ns) for fault in crashes]
    faults = [(event.at_ns, event.event["mutation"]) for event in events if event.kind == "Mutation"]
    holds = {(fault["peer"], at_ns): fault["delay_ns"] for at_ns, fault in faults if fault["kind"] == Stall.kind}
    for event in events:
        if (visit := interaction_of(event.event)) is None or visit.site.type != "statement":
            continue
        key = (visit.peer, visit.connection)
        moment = (visit.peer, event.at_ns)
        if (control := _CONTROL.match(visit.text)) and control.lastgroup:
            is_open[key] = control.lastgroup == "begin"
        ran_ns = None if moment in deaths else event.at_ns + holds.get(moment, 0)
        call = Request(visit.peer, visit.peer, event.at_ns, visit.text, visit.effect, connection=-visit.connection)
        calls.append(call._replace(arrived_at_ns=ran_ns, replied_at_ns=ran_ns, keeps_locks=is_open.get(key, False)))
    return calls


def _connection(call: Request) -> tuple[str, int]:
    return call.client, call.connection


def _transactions(calls: Sequence[Request]) -> list[list[Request]]:
    """Return each transaction and each other call, without what drivers send by themselves."""
    units: list[list[Request]] = []
    latest: dict[tuple[str, int], list[Request]] = {}
    for call in calls:
        if call.effect is RequestEffect.ROUTINE and not _CONTROL.match(call.text):
            continue
        if (unit := latest.get(_connection(call))) and unit[-1].keeps_locks:
            unit.append(call)
        else:
            latest[_connection(call)] = [call]
            units.append(latest[_connection(call)])
    return units


def _is_during(call: Request, outer: Request) -> bool:
    return outer.sent_at_ns < call.sent_at_ns and (outer.end_ns is None or call.sent_at_ns <= outer.end_ns)


def _are_concurrent(one: Request, other: Request) -> bool:
    """Tell whether one peer waits for both at once."""
    return one.client == other.client and one.sent_at_ns < (other.end_ns or 0) and other.sent_at_ns < (one.end_ns or 0)


def _senders(units: Sequence[Sequence[Request]], sent: dict[str, Request]) -> list[str]:
    """Return the sender of each transaction: a key of `sent`, a peer that serves no request, or a connection."""
    serving = {name: [request.server] for name, request in sent.items()}
    options: list[list[str]] = []
    for unit in units:
        first = unit[0]
        names = [
            name
            for name, request in sent.items()
            if first.client in serving[name] and _is_during(first, request) and _is_during(unit[-1], request)
        ]
        for name in names if _HTTP.match(first.text) else ():  # a proxy passes the request on
            serving[name].append(first.server)
        options.append(names)
    known = [(names[0], call) for unit, names in zip(units, options, strict=True) if len(names) == 1 for call in unit]
    for unit, names in zip(units, options, strict=True):
        if len(names) > 1:
            waiting = {name for name, other in known for call in unit if _are_concurrent(call, other)}
            names[:] = [name for name in names if name not in waiting]
    is_race = any(
        one.sent_at_ns == other.sent_at_ns or _is_during(one, other) for one, other in permutations(sent.values(), 2)
    )
    by_connection: dict[tuple[str, int], list[int]] = {}
    for index, unit in enumerate(units):
        by_connection.setdefault(_connection(unit[0]), []).append(index)
    # In a race, a change of the sender may be work that a request does after its answer.
    unknown = {}
    for key, indices in by_connection.items():
        first_options = options[indices[0]]
        if any(len(options[index]) != 1 or (is_race and options[index] != first_options) for index in indices):
            unknown[key] = indices
    labels = {}
    for key in unknown:
        same_peer = [other for other in unknown if other[0] == key[0]]
        is_worker = len(same_peer) == 1 and not any(key[0] in peers for peers in serving.values())
        round_, letter = divmod(same_peer.index(key), len(ascii_uppercase))  # a number would suggest that request
        labels[key] = key[0] if is_worker else f"{key[0]} connection {ascii_uppercase[letter]}{round_ or ''}"
    # If two equal requests do the same and get the same answer, either one can be called the first.
    twins = [key for key, own in unknown.items() if all(len(options[index]) > 1 for index in own)]
    work = [[call.text.split()[:2] for index in unknown[key] for call in units[index]] for key in twins]
    are_equal = len({(request.text, request.reply) for request in sent.values()}) == 1
    if are_equal and len(twins) == len(sent) and work[0] == work[-1] and not known:
        labels.update(zip(twins, sent, strict=True))
    return [labels.get(_connection(unit[0])) or names[0] for unit, names in zip(units, options, strict=True)]


def _conflicts(units: Sequence[Sequence[Request]]) -> Iterator[Request]:
    """Yield each write, and the statements of overlapping transactions on its table, if there are any."""
    for one, other in permutations([unit for unit in units if unit[1:]], 2):
        if one[0].sent_at_ns < (other[-1].end_ns or 0) and other[0].sent_at_ns < (one[-1].end_ns or 0):
            for write in one:
                table = _written_table(write)
                if uses := [call for call in other if _mentions(call.text, table)]:
                    yield from (write, *uses)


def _written_table(call: Request) -> list[str]:
    return _WRITTEN_TABLE.findall(call.text)[:1] if call.effect is RequestEffect.WRITE else []


def _suspects(calls: Sequence[Request], error: str) -> list[Request]:
    """Return the last rejected write, and the earlier statements on its table.

    The statements of SQLite have no replies, but its errors name the table.
    """
    for index, write in reversed([*enumerate(calls)]):
        if (table := _written_table(write)) and (write.is_error or _mentions(error, table)):
            return [call for call in calls[: index + 1] if _mentions(call.text, table)]
    return []


def rows_of(
    calls: Sequence[Request], sent: dict[str, Request], tables: Sequence[str], columns: Sequence[str], error: str = ""
) -> Iterator[ReportRow]:
    """Yield the calls on some tables, or on all if none is named. Calls that fail or wait are included, except polls.

    Without tables, the statements that explain the trial's `error` get the best ranks.
    """

    def is_on_tables(call: Request) -> bool:
        is_sql = _SQL.match(call.text) or _CONTROL.match(call.text)
        return _mentions(call.text, tables) or (any(table.startswith(OBSERVED) for table in tables) and not is_sql)

    units = _transactions(calls)
    shows_all = not any(map(is_on_tables, calls))  # a trigger or a cascade may have written the table
    # In a write skew, the stale read is on another table than the wrong row.
    conflicts = list(_conflicts([unit for unit in units if any(map(is_on_tables, unit))]))
    suspects = [] if tables else _suspects(calls, error)
    written = [*dict.fromkeys(table for call in calls for table in _written_table(call))]
    polls = set[tuple[str, ...]]()
    for unit, sender in zip(units, _senders(units, sent), strict=True):
        is_idle = not any(_is_during(unit[0], request) for request in sent.values())
        disturbed = [
            call
            for call in unit
            if (call.has_failed or _wait(call)) and (not is_idle or call.effect is RequestEffect.WRITE)
        ]
        kept = [call for call in unit if shows_all or is_on_tables(call) or call in disturbed or call in conflicts]
        if is_idle and not any(call.effect is RequestEffect.WRITE for call in kept):
            poll = (unit[0].client, *(re.sub(r"\d+", "", call.text) + call.reply for call in kept))
            if shows_all or poll in polls:
                continue
            polls.add(poll)
        for call in [call for call in unit if kept and (call in kept or _CONTROL.match(call.text))]:
            is_control = bool(_CONTROL.match(call.text))
            text = (
                short_sql(call.text, columns) if is_control or _SQL.match(call.text) else f"{call.server}: {call.text}"
            )
            indent = "  " if call.keeps_locks and not is_control else ""
            text = indent + abbreviated(text + _outcome(call))
            rank = 1 + is_idle + (not call.effect.can_write and not is_control) + (not _mentions(call.text, columns))
            rank += call in conflicts and not is_on_tables(call)
            if suspects and call not in suspects:
                can_race = not _SQL.match(call.text) or call.effect.can_write or _mentions(call.text, written)
                rank = rank + 2 if can_race else UNRELATED
            at_ns = call.replied_at_ns or call.arrived_at_ns or call.sent_at_ns  # a held or blocked statement runs late
            yield ReportRow(
                at_ns, sender, text, "write" * call.effect.can_write, 0 if call in disturbed else rank, call.is_error
            )


def _wait(call: Request) -> str:
    waited_ns = (call.replied_at_ns or 0) - call.sent_at_ns
    return f" (waited {seconds(waited_ns)})" if waited_ns >= _LONG_WAIT_NS else ""


def _outcome(call: Request) -> str:
    if call.replied_at_ns is None:
        if call.reply:
            return " (the reply is lost)"
        return " (never runs)" if call.arrived_at_ns is None else " (no reply)"
    reply = re.sub(
        r"^(?:SELECT|UPDATE|DELETE|INSERT 0) (\d+)",
        lambda tag: "1 row" if tag[1] == "1" else f"{tag[1]} rows",
        call.reply,
    )
    if reply in ("", call.text):
        return _wait(call)
    return f" -> {reply}{_wait(call)}"


def _mentions(text: str, names: Sequence[str]) -> bool:
    return any(re.search(rf"(?i)(?<!\w){re.escape(name)}(?!\w)", text) for name in names)


def short_sql(text: str, columns: Sequence[str]) -> str:
    """Shorten a long statement of an ORM: drop its quotes, its table prefixes, and all but some columns of its lists."""
    if len(text) <= _SHORT_CHARS:
        return text
    prefix = "" if " JOIN " in text.upper() else r"""["`]?\b[A-Za-z_]\w*["`]?\.(?=["`A-Za-z_])|"""
    text = " ".join(re.sub(rf'({_LITERAL})|{prefix}["`]', lambda found: found[1] or "", text).split())
    # Commas and keywords inside literals and inner parentheses separate nothing, so a copy has them blanked out.
    outline = ""
    depth = -1 if text.upper().startswith("INSERT") else 0
    for char in re.sub(_LITERAL, lambda found: "_" * len(found[0]), text):
        depth += char == "("
        outline += "_" if depth > 0 else char
        depth -= char == ")"
    if len(text) <= _SHORT_CHARS or not (found := _LISTS.match(outline)):
        return text
    spans = [found.span(group) for group, part in enumerate(found.groups(), 1) if part]
    lists = [
        [text[slice(*item.span())].strip() for item in re.compile("[^,]+").finditer(outline, *span)] for span in spans
    ]
    wanted = [index for index, item in enumerate(lists[0]) if _mentions(item.partition("=")[0], columns)] or [0]
    for (start, end), items in reversed([*zip(spans, lists, strict=True)]):
        kept = [item for index, item in enumerate(items) if index in wanted]
        if len(kept) < len(items):
            kept.append("...")
        text = text[:start] + ", ".join(kept) + text[end:]
    return text
