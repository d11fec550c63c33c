"""A page holds the whole run in parts; above its limit it says what is missing."""

import itertools
import json
import re
import zlib
from base64 import b64decode

import pytest

from simharness.registry import Kinds
from simharness.scenario.loader import loads
from simharness.view import zooming
from simharness.view.run_page import draw_run
from simharness.view.run_story import record_run
from simharness.view.time_axis import seconds
from tests.shrink.test_causes import TWO_CUTS


def parts_of(page: str) -> list[tuple[float, float, str]]:
    """Return the start, the end and the markup of each part. The times are percentages of the picture."""
    (held,) = re.findall(r'id="parts">(.*?)</script>', page)
    found = re.findall(r'<svg class="part" x="(.*?)%" width="(.*?)%".*?<g>(.*?)</g></svg>', page, re.DOTALL)
    return [
        (float(x), float(x) + float(width), zlib.decompress(b64decode(packed)).decode() if packed else first)
        for (x, width, first), packed in zip(found, json.loads(held), strict=True)
    ]


def test_each_message_is_in_one_part(monkeypatch: pytest.MonkeyPatch) -> None:
    """The parts follow one another. With a lower limit, those around the failure stay, and the page names their times."""
    scenario = loads(TWO_CUTS.replace("duration_ns = 1_000", "duration_ns = 60_000"), Kinds())
    story, _ = record_run(scenario, Kinds(), "")
    whole = draw_run(story, Kinds())
    parts = parts_of(whole)
    assert len(parts) > 2
    assert all(one[1] == pytest.approx(two[0]) for one, two in itertools.pairwise(parts))
    sent = [at for _, _, markup in parts for at in re.findall(r"<title>\S+ from \w+ to \w+, sent (\d+\.\d+) s", markup)]
    assert sorted(f"{at} s" for at in sent) == sorted(seconds(message.sent_at_ns) for message in story.messages)
    assert "This page holds" not in whole
    monkeypatch.setattr(zooming, "_MAX_ITEMS", 100)
    less = draw_run(story, Kinds())
    assert len(parts_of(less)) < len(parts)
    assert "This page holds" in less
