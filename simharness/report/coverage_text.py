"""Put into words what a search has covered, for the terminal summary and the search page.

`simharness run` imports this module, so it must not import Hypothesis.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from simharness.search.coverage.hits import NETWORK, Hits
from simharness.search.result import ResultRecord, SearchResult, SearchVerdict
from simharness.support.safe_repr import counted
from simharness.support.units import NS_PER_S

_MAX_RAREST: Final = 3
_MAX_LISTED: Final = 5


def limit_lines(record: ResultRecord) -> list[str]:
    """Return the lines that limit a verdict: how much of a list was tried, what was not tried, and what was ignored."""
    lines = list(record.list_summary.lines)
    if record.list_summary.is_whole_search:
        lines += [f"Not tried: {gap}." for gap in record.not_tried]
    elif record.not_tried:
        lines.append(f"Not tried: {'; '.join(record.not_tried)}.")
    return lines + [f"ignored {line}" for line in ignored_lines(record.ignored)]


def ignored_lines(counts: Mapping[str, int]) -> list[str]:
    """Return a line for each error that did not fail the test, the most frequent first."""
    return [f"{counts[name]} x {name}" for name in sorted(counts, key=lambda name: (-counts[name], name))]


def statistics(record: ResultRecord) -> Iterator[str]:
    """Yield lines that help to tune a test. None of them limits its verdict."""
    if (leader := record.hits.leader) is not None:
        faults = f"{counted(record.hits.on_leader, 'fault')} in {counted(leader.examples, 'example')}"
        yield f"Hit the leader: {faults}, with {counted(leader.changes, 'change')} of leader."
    rarest = sorted((count, name) for name, count in record.events.items() if count)[:_MAX_RAREST]
    listed = ", ".join(f"{name} {count}" for count, name in rarest) or "none"
    yield f"{record.virtual_ns // NS_PER_S} s of virtual time; rarest events: {listed}"
    if unseen := [name for name, count in record.events.items() if not count]:
        yield f"events that never occurred: {', '.join(unseen)}"
    if record.runtime:
        yield f"runtime: {record.runtime}"


def hit_table(hits: Hits) -> list[list[str]]:
    """Return a heading, and a row for each fault kind with a column for each target. Without any hit, return no rows."""
    targets = sorted(hits.by_target)
    if not targets:
        return []
    rows = [["fault", "hits", *targets]]
    if hits.leader is not None:
        rows[0].append("the leader")
    for kind, of_kind in sorted(hits.kinds.items()):
        counts = [of_kind.total, *(of_kind.by_target.get(target, 0) for target in targets)]
        if hits.leader is not None:
            counts.append(of_kind.on_leader)
        rows.append([kind, *map(str, counts)])
    return rows


def not_hit(result: SearchResult, exposed_peers: Collection[str]) -> Iterator[str]:
    """Yield a phrase for the fault kinds, peers, leader and blocks that a Pass says nothing about."""
    if result.verdict is not SearchVerdict.PASS:
        return
    hits = result.hits
    if never_applied := [kind for kind in result.possible_faults if kind not in hits.kinds]:
        yield ", ".join(never_applied)
    if without_effect := [kind for kind, of_kind in sorted(hits.kinds.items()) if not of_kind.total]:
        yield f"{', '.join(without_effect)}, which had no effect"
    hit_targets = hits.by_target
    # If no peer was hit at all, the kinds above explain that, or all faults hit the whole network.
    spared_peers = [f"`{peer}`" for peer in exposed_peers if peer not in hit_targets]
    if spared_peers and hit_targets.keys() - {NETWORK}:
        yield f"faults at {_list_some(spared_peers)}"
    if hits.leader is not None and not hits.on_leader:
        yield "faults at the leader"
    spared_blocks = [str(number) for number, count in enumerate(hits.by_block, 1) if not count]
    if spared_blocks and any(hits.by_block):
        yield f"faults with an effect in `world.faults` block {_list_some(spared_blocks)} of {len(hits.by_block)}"


def _list_some(items: Sequence[str]) -> str:
    omitted = len(items) - _MAX_LISTED
    return ", ".join(items[:_MAX_LISTED]) + (f" and {omitted} more" if omitted > 0 else "")
