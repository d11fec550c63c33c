"""The page of a run as a reader meets it, on a desk and on a phone."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.report.html.run_page import RunPage
from simharness.report.story.run_report import FailedCheck, record_run
from simharness.simulator.plugins.registry import Kinds
from simharness.support.units import NS_PER_S
from tests.chromium import Visit
from tests.cli.support import BREAKS, Terminal
from tests.documents import ROOT

pytestmark = [pytest.mark.browser, pytest.mark.slow]


@pytest.fixture(params=[1400, 400])
def visit(browser: Any, request: pytest.FixtureRequest) -> Iterator[Visit]:
    """An empty window."""
    context = browser.new_context(viewport={"width": request.param, "height": 900})
    yield Visit(context.new_page())
    context.close()


def test_the_page_of_a_failure(simharness: Terminal, visit: Visit) -> None:
    """The failure is in sight. Pointing at an arrow shows its content, and the slider dims what is far from the failure."""
    assert simharness("view", str(ROOT / "scenarios/raft/forgotten_vote.toml"), "--out", "x.html").code == 0
    visit.open(Path("x.html").resolve())
    page = visit.page
    assert visit.requests == [Path("x.html").resolve().as_uri()]
    assert page.evaluate("document.documentElement.scrollWidth") <= page.viewport_size["width"]
    seen = """(mark) => {
      const box = document.querySelector(mark).getBoundingClientRect();
      return 0 <= box.left && box.right <= innerWidth;
    }"""
    assert page.evaluate(seen, ".failed")
    assert page.evaluate(seen, ".name")
    arrow = page.locator("svg g[data-rank]", has_text="Vote from b to c, sent 1.039 s").first
    arrow.locator(".hover").dispatch_event("pointerover")
    assert (
        page.locator("#says").inner_text()
        == "Vote from b to c, sent 1.039 s, arrived 1.089 s: term=1 voter=b granted=true"
    )
    lost = page.locator("svg g[data-rank]", has_text="AppendEntries from a to c").first
    assert "dim" in lost.get_attribute("class")
    assert "dim" not in (arrow.get_attribute("class") or "")
    page.locator("#influences").fill(page.locator("#influences").get_attribute("max"))
    assert page.locator(".dim").count() == 0
    page.locator("#search").fill("VOTE FROM B TO C")
    assert "dim" in lost.get_attribute("class")
    assert "dim" not in (arrow.get_attribute("class") or "")
    assert visit.complaints == []


@pytest.mark.parametrize("seconds", [3, 20])
def test_the_diagram_opens_on_the_span_from_the_fault_to_the_failure(
    visit: Visit, tmp_path: Path, seconds: int
) -> None:
    """Also if the span has too many messages to draw."""
    crash = sim.fault.Restart(at_ns=NS_PER_S, peers=("a",), down_ns=NS_PER_S // 10)
    scenario = sim.load(ROOT / "scenarios/raft/healthy.toml")
    run, _ = record_run(replace(scenario, duration_ns=(seconds + 9) * NS_PER_S, mutations=(crash,)), Kinds(), "")
    run = run._replace(failures=[FailedCheck("late", "", seconds * NS_PER_S, [])])
    tmp_path.joinpath("x.html").write_text(RunPage(run, Kinds()).html(), "utf-8")
    visit.open(tmp_path / "x.html")
    box, fault, failure = (visit.page.locator(name).first.bounding_box() for name in (".diagram", ".band", ".failed"))
    assert 0 < (fault["x"] - box["x"]) / box["width"] < 0.4 < (failure["x"] - box["x"]) / box["width"] < 1
    assert visit.complaints == []


def test_a_reader_zooms_and_scrolls_through_a_long_run(simharness: Terminal, visit: Visit) -> None:
    """Buttons, keys and the wheel zoom at the pointer. What comes into sight is drawn, and what is too small is not."""
    assert (
        simharness("view", simharness.write("x.toml", BREAKS, duration_ns=60_000_000_000), "--out", "x.html").code == 0
    )
    visit.open(Path("x.html").resolve())
    page = visit.page
    drawn = page.locator(".part g[data-rank]")

    def times() -> list[float]:
        return [float(words.removesuffix(" s")) for words in page.locator(".span .time").all_text_contents()]

    def width() -> float:
        return float(page.locator(".span").get_attribute("width"))

    def wheel(delta: int) -> None:
        page.locator(".diagram").dispatch_event("wheel", {"ctrlKey": True, "deltaY": delta, "clientX": 200})

    page.click("#whole")
    page.wait_for_function("!document.querySelector('.part g[data-rank]')")
    assert min(times()) == 0
    assert max(times()) >= 50
    for _ in range(6):
        page.click("#closer")
    drawn.first.wait_for(state="attached")
    assert max(times()) - min(times()) < 2
    page.evaluate("document.querySelector('.diagram').scrollLeft = 1e9")
    page.wait_for_function(
        "[...document.querySelectorAll('.part title')].some((each) => each.textContent.includes('sent 59.9'))"
    )
    assert min(times()) > 58
    page.locator("#list summary").click()
    page.wait_for_function("document.querySelector('#list li:last-child')?.textContent.includes(' 59.9')")
    page.click("#whole")
    page.wait_for_function("document.querySelector('#list li').textContent.startsWith('Zoom in')")
    for _ in range(3):
        page.click("#closer")
    seen = width()
    page.locator(".diagram").press("-")
    assert width() < seen
    wheel(-600)
    assert width() > seen
    assert visit.complaints == []
