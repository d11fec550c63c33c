"""`simharness view`: the page and the picture of a run."""

import re
from html.parser import HTMLParser
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

import simharness as sim
from simharness.cli.commands import run_command
from simharness.report.html.charts import Palette
from simharness.report.html.lanes import window_picture
from simharness.report.html.run_page import render_page
from simharness.report.html.templating import render
from simharness.report.story.fault_spans import FaultSpan, faults_of
from simharness.report.story.run_report import FailedCheck, RunReport, record_run
from simharness.report.story.run_story import Story
from simharness.report.story.states import SampledStates
from simharness.simulator.engine.call_trace import HostCall, Message
from simharness.simulator.hosts.host import Wire
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario_files.loader import loads
from simharness.support.units import NS_PER_MS as MS
from simharness.support.units import seconds
from simharness.systems.echo.kind import KIND
from tests.cli.support import BREAKS, HOLDS, Terminal
from tests.documents import ROOT
from tests.search.shrink.test_causes import TWO_CUTS

SCENARIO = ROOT / "scenarios/raft/forgotten_vote.toml"
SVG = "{http://www.w3.org/2000/svg}"


def titles(svg: str) -> list[str]:
    """Return the hover texts of a picture."""
    return [title.text or "" for title in ET.fromstring(svg).iter(f"{SVG}title")]  # noqa: S314  # our own text


def test_the_picture_in_the_docs_is_that_of_its_scenario(simharness: Terminal) -> None:
    """It shows two leaders in one term, and the second vote that made it possible."""
    assert simharness("view", str(SCENARIO), "--out", "found_bug.svg").code == 0
    drawn = Path("found_bug.svg").read_text("utf-8")
    says = titles(drawn)
    for start in (
        "a at 0.486 s: BecameLeader term=1",
        "b at 1.039 s: Voted term=1 candidate=c",
        "network cut: a | b, c",
    ):
        assert any(title.startswith(start) for title in says), start
    vote = "RequestVote from c to {}, sent 0.990 s, {}: term=1 candidate=c last_index=0 last_term=0"
    assert vote.format("b", "arrived 1.039 s") in says
    assert vote.format("a", "lost at 0.990 s: partitioned") in says
    rule = f"write it again: simharness view {SCENARIO.relative_to(ROOT)} --out docs/found_bug.svg"
    assert drawn == ROOT.joinpath("docs/found_bug.svg").read_text("utf-8"), rule


def test_the_scenario_passes_without_its_bug(tmp_path: Path) -> None:
    """The faults alone do not give a term two leaders."""
    correct = SCENARIO.read_text("utf-8").replace('bugs = ["vote_not_saved"]', "bugs = []")
    file = tmp_path / "correct.toml"
    file.write_text(correct, "utf-8")
    assert [verdict.outcome for verdict in sim.simulate(file).verdicts] == ["Pass"]


def test_a_bundle_has_the_page_of_its_scenario(simharness: Terminal) -> None:
    """The same bytes each time; only the command that runs it again differs."""
    simharness.bundle("x", BREAKS)
    assert simharness("view", "x", "--json", "--out", "bundle.html").json == {"view": "bundle.html", "failures": 1}
    assert simharness("view", "x.toml", "--out", "file.html").code == 0
    first, second = Path("bundle.html").read_text("utf-8"), Path("file.html").read_text("utf-8")
    assert first.replace("simharness replay x", "simharness run x.toml") == second
    assert simharness("view", "x", "--out", "bundle.html").code == 0
    assert Path("bundle.html").read_text("utf-8") == first
    assert re.findall(r"(?:src|href)=", first) == []


def test_a_run_leaves_no_page_of_an_earlier_one(simharness: Terminal) -> None:
    """A failure writes the page beside its bundle; a pass removes it, but no other file of that name."""
    simharness.bundle("x", BREAKS)
    assert "What broke" in Path("x.html").read_text("utf-8")
    simharness.bundle("x", HOLDS)
    assert not Path("x.html").exists()
    Path("x.html").write_text("mine", "utf-8")
    simharness.bundle("x", HOLDS)
    said = simharness("run", simharness.write("x.toml", BREAKS), "--out", "x")
    assert "view         not written: x.html: exists and was not written by simharness view" in said.out
    assert Path("x.html").read_text("utf-8") == "mine"


def test_a_long_run_names_the_command_that_writes_its_page(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page takes two more runs. `--page` asks for it."""
    monkeypatch.setattr(run_command, "_MAX_PAGE_DISPATCHES", 10)
    simharness.write("x.toml", BREAKS)
    assert "\nview         simharness view x\n" in simharness("run", "x.toml", "--out", "x").out
    assert not Path("x.html").exists()
    assert "\nview         x.html\n" in simharness("run", "x.toml", "--out", "x", "--page").out
    assert "What broke" in Path("x.html").read_text("utf-8")


def test_faults_last_until_they_are_ended() -> None:
    """A cut ends with the next heal, a pause after its duration, and a kill without a restart at the end of the run."""
    mutations = """mutations = [
        { at_ns = 100_000_000, kind = "partition", peers_a = ["a"], peers_b = ["b"] },
        { at_ns = 200_000_000, kind = "heal" },
        { at_ns = 300_000_000, kind = "peer_pause", peer = "a", duration_ns = 50_000_000 },
        { at_ns = 400_000_000, kind = "peer_kill", peer = "b" },
    ]"""
    view, _ = record_run(loads(f"{TWO_CUTS.partition('mutations = ')[0]}{mutations}", Kinds()), Kinds(), "")
    found = [
        (fault.label, fault.peer, fault.start_ns // MS, fault.end_ns // MS)
        for fault in faults_of(view.trace, view.end_ns)
    ]
    assert found == [
        ("network cut: a | b", None, 100, 200),
        ("paused", "a", 300, 350),
        ("down", "b", 400, 1000),
    ]


def test_a_state_has_one_colour_on_a_page(simharness: Terminal) -> None:
    """The diagram and the charts share their colours."""
    simharness("view", str(SCENARIO), "--out", "x.html")
    colours = re.findall(
        r'fill="(#\w+)"/><text class="value"[^>]*>(follower|candidate|leader)', Path("x.html").read_text("utf-8")
    )
    assert {value for _, value in colours} == {"follower", "candidate", "leader"}
    assert len({*colours}) == 3


@pytest.mark.slow
def test_another_time_can_be_chosen(simharness: Terminal) -> None:
    """The page opens with the messages of that time."""
    file = simharness.write("x.toml", BREAKS, duration_ns=100_000_000_000)
    assert simharness("view", file, "--from", "50.5", "--to", "52", "--out", "x.html").code == 0
    shown = Path("x.html").read_text("utf-8")
    sent = re.findall(r"<title>Ping.* sent (\d+)\.", shown)
    assert {*sent} == {"50", "51"}


@pytest.mark.parametrize(
    ("words", "field"),
    [
        (("x.toml", "--from", "2", "--to", "1"), "--to"),
        (("x.toml", "--to", "0"), "--to"),
        (("x.toml", "--from", "-1"), "--from"),
        (("x.toml", "--from", "1"), "--from"),
        (("x.toml", "--from", "900", "--to", "901"), "--from"),
        (("x.toml", "--from", "soon"), "--from"),
        (("x.toml", "--peer", "nobody"), "--peer"),
        (("x.toml", "--field", "zz"), "--field"),
        (("x.toml", "--field", "zz", "--out", "x.svg"), "--field"),
        (("x.toml", "--out", "x.toml"), "out"),
        (("x.toml", "--out", "x.pdf"), "--out"),
        (("missing.toml",), "(io)"),
    ],
)
def test_bad_input_is_refused(simharness: Terminal, words: tuple[str, ...], field: str) -> None:
    """Exit code 2, the field, and nothing is written."""
    simharness.write("x.toml", BREAKS)
    before = simharness.tree()
    said = simharness("view", *words)
    assert said.code == 2
    assert f"field: {field}\n" in said.err
    assert simharness.tree() == before


def test_the_page_names_faults_that_prevented_an_event(simharness: Terminal) -> None:
    """If an event never happened, the page names the faults and the messages that were lost."""
    simharness.directory.joinpath("x.toml").write_text(
        TWO_CUTS.replace('"DropOnSend", max = 0', '"EchoReceived", min = 90')
    )
    assert simharness("view", "x.toml", "--out", "x.html").code == 0
    page = Path("x.html").read_text("utf-8")
    listed = page.partition("What led to it")[2].partition("</table>")[0]
    assert listed.count("network cut: a | b") == 2
    assert listed.count("lost, partitioned") == 3
    assert "end of the run" in page


class _Elements(HTMLParser):
    """Collects the names of all elements."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.names: set[str] = set()
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: object) -> None:
        """Note one element."""
        del attrs
        self.names.add(tag)


def test_names_are_text() -> None:
    """Markup and control characters in names, tags and events are shown as they are."""
    evil = '<b onclick="x">&\x00'
    scenario = sim.load(SCENARIO)
    line = Event(0, 5, "a", evil, {"kind": evil, evil: evil})
    message = Message(
        source="a", target="b", wire=Wire(evil, b""), kind=KIND, sent_at_ns=1, sent_by=0, ended_at_ns=9, lost=evil
    )
    failure = FailedCheck(evil, evil, 5, [line])
    view = RunReport(Trace(scenario, [line]), [HostCall("a", 5, ())], [message], {0: 0}, [failure], 10, evil)
    samples = SampledStates([0, 5], {"a": {0: {evil: evil}, 5: {evil: "x", "view": {"b": evil}}}}, 10)
    story = Story(view)
    window = story.timeline.around(None, None)
    history = story.history(samples, failure)
    assert "b" not in _Elements(render_page(story, window, samples, samples.states(), history)).names
    picture = window_picture(window, samples.states(), Palette(), failure, width=900)
    drawn = render("lanes.svg", picture=picture, seconds=seconds)
    assert any('<b onclick="x">&\\x00 from a to b' in title for title in titles(drawn))


def test_a_partial_bundle_says_that_it_is_partial(simharness: Terminal) -> None:
    """Its run was broken off by a limit of the command line, and not by other code."""
    file = simharness.write("x.toml", HOLDS)
    assert simharness("run", file, "--max-dispatches", "12", "--keep-partial", "--out", "part").code == 4
    said = simharness("view", "part")
    assert said.code == 2
    assert "this bundle is partial: its run was aborted. `simharness view part/scenario.toml` shows" in said.err
    assert simharness("view", "part/scenario.toml").code == 0


def test_faults_of_one_direction_and_of_one_kind_of_message_are_labelled() -> None:
    """The label says what the fault hits; a cut lasts until the network heals."""
    scenario = sim.load(SCENARIO)
    faults = [
        {"kind": "one_way_cut", "peers_a": ["a"], "peers_b": ["b", "c"]},
        {"kind": "message_loss", "message_kind": "Vote", "duration_ns": 3},
        {"kind": "heal"},
    ]
    lines = [
        Event(at, at, None, "Mutation", {"kind": "Mutation", "mutation": {"at_ns": at, **fault}})
        for at, fault in enumerate(faults)
    ]
    assert [span._replace(mutation=None) for span in faults_of(Trace(scenario, lines), 10)] == [
        FaultSpan("one way cut: a to b, c", None, 0, 2, ("a",)),
        FaultSpan("message loss: Vote", None, 1, 4),
    ]
