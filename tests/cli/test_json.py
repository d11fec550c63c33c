"""`--json`: each command prints one JSON value, shaped as the samples of docs/reference/json.md."""

from typing import Any

import orjson

from simharness.cli.watch_verdicts import WatchReport
from simharness.sweep.planted_bugs import BugRow
from tests.cli.support import BREAKS, HOLDS, SWIM, Terminal
from tests.documents import block, blocks
from tests.generated_pages import commands
from tests.optional_packages import needs_packages
from tests.search.shrink.test_causes import TWO_CUTS

DOCUMENT = "docs/reference/json.md"


FREE = ("counters", "goals", "parameters", "outcomes", "faults")
"""Objects whose keys are not ours."""


def shape(value: Any) -> Any:
    """Return the keys and types of a JSON value; a list has the shape of its first element, a count by name is free."""
    if isinstance(value, dict):
        counts = bool(value) and {"Pass", "Fail", "Inconclusive"}.issuperset(value)
        return "counts" if counts else {key: "free" if key in FREE else shape(item) for key, item in value.items()}
    return [shape(value[0])] if isinstance(value, list) and value else type(value).__name__


def documented(name: str) -> Any:
    """Return the shape of the sample that is marked with this name."""
    return shape(orjson.loads(block(DOCUMENT, "json", name).text))


def test_every_command_has_a_sample() -> None:
    """The actions of a command may share one."""
    samples = {item.name for item in blocks(DOCUMENT)}
    assert [name for name in commands() if samples.isdisjoint(name.split())] == []


def test_every_sample_is_checked() -> None:
    """No JSON block goes without a marker, and no other block stands in the document."""
    assert {(item.kind, item.language) for item in blocks(DOCUMENT)} == {("json", "json")}


def test_run_and_eval(simharness: Terminal) -> None:
    """A run and its second judgement."""
    file = simharness.write("x.toml", BREAKS, SWIM)
    said = simharness("run", file, "--out", "x", "--bug", "ONE_STEP_REFUTE", "--json")
    assert said.code == 1
    assert shape(said.json) == documented("run")
    said = simharness("eval", "x", "--json")
    assert said.code == 1
    assert shape(said.json) == documented("eval")
    said = simharness("replay", "x", "--json")
    assert said.code == 0
    assert said.json["divergence"] is None
    assert said.json["recorded"] == said.json["replayed"]


def test_an_aborted_run(simharness: Terminal) -> None:
    """An abort is a value too."""
    argv = ("--max-dispatches", "5", "--bug", "ONE_STEP_REFUTE", "--json")
    said = simharness("run", simharness.write("x.toml", SWIM), *argv)
    assert said.code == 4
    assert shape(said.json) == documented("aborted")


def test_new(simharness: Terminal) -> None:
    """The project and its files."""
    said = simharness("new", "demo", "--json")
    assert said.code == 0
    assert shape(said.json) == documented("new")


def test_check(simharness: Terminal) -> None:
    """One entry a file."""
    said = simharness("check", simharness.write("x.toml", HOLDS), "--json")
    assert said.code == 0
    assert shape(said.json) == documented("check")


def test_a_refusal(simharness: Terminal) -> None:
    """Every command prints its problems in one form."""
    for argv in (("run", "x"), ("check", "x"), ("eval", "x"), ("replay", "x"), ("diff", "x", "x"), ("shrink", "x")):
        said = simharness(*argv, "--json")
        assert said.code == 2
        assert shape(said.json) == documented("refused")


def test_diff_and_replay_of_a_difference(simharness: Terminal) -> None:
    """A divergence has a place, what both share before it, and what each side has."""
    one, two = simharness.bundle("one", HOLDS), simharness.bundle("two", BREAKS)
    said = simharness("diff", one, two, "--json")
    assert said.code == 1
    assert shape(said.json) == documented("diff")
    simharness("eval", one)
    verdicts = simharness.directory.joinpath(one, "verdicts.json")
    verdicts.write_bytes(verdicts.read_bytes().replace(b'"Pass"', b'"Fail"'))
    said = simharness("replay", one, "--json")
    assert said.code == 1
    assert shape(said.json) == documented("replay")
    assert simharness("diff", one, one, "--json").json == {"equal": True, "divergence": None}


def test_explain(simharness: Terminal) -> None:
    """The faults, the certainty over time, and the page."""
    pause = 'mutations = [{ at_ns = 1, kind = "peer_pause", peer = "b", duration_ns = 1 },'
    simharness.directory.joinpath("x.toml").write_text(TWO_CUTS.replace("mutations = [", pause))
    said = simharness("explain", "x.toml", "--json")
    assert (said.code, said.json["others"]) == (0, ["b: paused, at 0.000 s"])
    assert shape(said.json) == documented("explain")


def test_shrink(simharness: Terminal) -> None:
    """What failed, and how much of it is left."""
    said = simharness("shrink", simharness.write("x.toml", HOLDS, BREAKS), "--json")
    assert said.code == 0
    assert shape(said.json) == documented("shrink")


def test_sweep(simharness: Terminal) -> None:
    """Totals, and the first failing row with the line that replays it."""
    bounded = '[[assertions]]\nkind = "event_count"\nevent_kind = "EchoReceived"\nmax = 5\npeer = "a"\n'
    file = simharness.write("x.toml", bounded, SWIM, '[[mutations]]\nat_ns = 5\nkind = "heal"\n')
    argv = ("--seeds", "0..2", "--jobs", "1", "--bug", "ONE_STEP_REFUTE", "--json")
    said = simharness("sweep", file, *argv)
    assert said.code == 1
    assert shape(said.json) == documented("sweep")


@needs_packages("systems/supervisor")
def test_supervisor(simharness: Terminal) -> None:
    """A seed that replays."""
    said = simharness("supervisor", "replay", "--seed", "1", "--shape", "slurm", "--json")
    assert shape(said.json) == documented("supervisor")


def test_bugs_and_watch() -> None:
    """A planted bug and a turn of the watch loop, without a search and without watching."""
    assert [*BugRow.__struct_fields__] == [*documented("bugs")[0]]
    assert [*WatchReport((), {}, [], "", "")._asdict()] == [*documented("watch")]
