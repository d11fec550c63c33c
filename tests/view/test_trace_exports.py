"""Exports keep the rules of the tools that read them."""

import itertools
import json
import re
from collections import defaultdict
from typing import TYPE_CHECKING, Any

import pytest

import simharness as sim
from simharness.registry import Kinds
from simharness.view.run_view import RunView, record_run
from simharness.view.trace_exports import chrome_trace, shiviz_log
from tests.documents import ROOT

if TYPE_CHECKING:
    from collections.abc import Mapping


@pytest.fixture(scope="module")
def view() -> RunView:
    """A run with lost messages and restarts."""
    return record_run(sim.load(ROOT / "scenarios/raft/forgotten_vote.toml"), Kinds(), "")[0]


def test_shiviz_can_read_the_log(view: RunView) -> None:
    """The clock of a host starts at 1 and grows by 1. It names only hosts with events, and no event that is still to come."""
    pattern, delimiter, *lines = shiviz_log(view).splitlines()
    assert delimiter == ""
    found = re.findall(pattern.replace("?<", "?P<"), "\n".join(lines))
    assert len(found) * 2 == len(lines)
    clocks: dict[str, Mapping[str, int]] = {}
    for host, written, _ in found:
        clock = json.loads(written)
        assert clock[host] == clocks.get(host, {}).get(host, 0) + 1
        assert all(count <= clocks[other][other] for other, count in clock.items() if other != host)
        assert all(count <= clock[other] for other, count in clocks.get(host, {}).items())
        clocks[host] = clock
    assert ("a", '{"a":2,"b":1}', "receives Vote from b; BecameLeader term=1") in [
        (host, written, says.partition("; sends")[0]) for host, written, says in found
    ]


def test_perfetto_can_read_the_trace(view: RunView) -> None:
    """Slices of a thread do not overlap, and each arrow connects two of them."""
    events = json.loads(chrome_trace(view))["traceEvents"]
    phases: dict[str, list[dict[str, Any]]] = defaultdict(list)
    for event in events:
        assert {"ph", "ts", "pid", "tid", "name"} <= event.keys()
        phases[event["ph"]].append(event)
    assert set(phases) == {"M", "X", "s", "f", "i", "b", "e", "C"}
    slices = sorted((each["tid"], each["ts"], each["ts"] + each["dur"]) for each in phases["X"])
    assert all(one[0] != two[0] or one[2] <= two[1] for one, two in itertools.pairwise(slices))
    starts = {(thread, start) for thread, start, _ in slices}
    assert [each["id"] for each in phases["s"]] == [each["id"] for each in phases["f"]]
    assert {(each["tid"], each["ts"]) for each in phases["s"] + phases["f"]} <= starts
    assert {each["name"] for each in phases["b"]} == {"network cut: a | b, c", "b: down", "c: down"}
    assert phases["C"][-1]["args"] == {"messages": 0}
