"""The layout of a picture, and its parts: a page holds the whole run, or says what is missing."""

import itertools
import json
import re
import zlib
from base64 import b64decode

import pytest

from simharness.report.html import lanes
from simharness.report.html.lanes import LaneLayout
from simharness.report.html.run_page import RunPage
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.run_report import record_run
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import loads
from simharness.support.units import seconds
from tests.search.shrink.test_causes import TWO_CUTS


def test_faults_of_the_network_share_rows() -> None:
    """There are as many rows as faults at the same time. Faults of a peer are in its lane."""
    times = ((0, 5), (3, 9), (6, 8), (10, 12))
    cuts = [FaultSpan("cut", None, start_ns, end_ns) for start_ns, end_ns in times]
    layout = LaneLayout(["a"], [*cuts, FaultSpan("down", "a", 0, 9)], None)
    assert layout.rows == [[cuts[0], cuts[2], cuts[3]], [cuts[1]]]


def parts_of(page: str) -> list[tuple[float, float, str]]:
    """Return the start, the end and the markup of each part. The times are percentages of the picture."""
    (held,) = re.findall(r'id="parts">(.*?)</script>', page)
    found = re.findall(r'<svg class="part" x="(.*?)%" width="(.*?)%".*?<g>(.*?)</g></svg>', page, re.DOTALL)
    return [
        (float(x), float(x) + float(width), zlib.decompress(b64decode(packed)).decode() if packed else first)
        for (x, width, first), packed in zip(found, json.loads(held), strict=True)
    ]


@pytest.mark.slow
def test_each_message_is_in_one_part(monkeypatch: pytest.MonkeyPatch) -> None:
    """The parts follow one another. With a lower limit, those around the failure stay, and the page names their times."""
    scenario = loads(TWO_CUTS.replace("duration_ns = 1_000", "duration_ns = 60_000"), Kinds())
    view, _ = record_run(scenario, Kinds(), "")
    whole = RunPage(view, Kinds()).html()
    parts = parts_of(whole)
    assert len(parts) > 2
    assert all(one[1] == pytest.approx(two[0]) for one, two in itertools.pairwise(parts))
    sent = [at for _, _, markup in parts for at in re.findall(r"<title>\S+ from \w+ to \w+, sent (\d+\.\d+) s", markup)]
    assert sorted(f"{at} s" for at in sent) == sorted(seconds(message.sent_at_ns) for message in view.messages)
    assert "This page holds" not in whole
    monkeypatch.setattr(lanes, "_MAX_RECORDS", 100)
    less = RunPage(view, Kinds()).html()
    assert len(parts_of(less)) < len(parts)
    assert "This page holds" in less
