"""Bundles and archives from strangers: each command refuses what is wrong, hangs on nothing and writes only where it was told."""

import hashlib
import io
import json
import os
import shutil
import socket
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import orjson
import pytest

from simharness.simulator.checks.event_router import EventRouter
from tests.cli.support import HOLDS, SWIM, Terminal
from tests.documents import ROOT
from tests.optional_packages import needs_packages
from tests.simulator.bundle.support import tree

COMMANDS = (
    ("eval", "x"),
    ("replay", "x"),
    ("diff", "x", "x"),
    ("swim", "render", "x", "--out", "out"),
    ("swim", "export", "--to", "production", "x", "--out", "out"),
    ("view", "x", "--out", "out"),
)
EVENT = {"virtual_time_ns": 2**63, "host_id": "a", "kind_tag": "x", "event": {"kind": "Anything"}}
SNAPSHOTS = "[[snapshots]]\nat_ns = 1\n"


def reseal(bundle: Path, **changed: Any) -> None:
    """Write the hashes that the files of a bundle have now, so that only their content can be refused; change further fields."""
    manifest = orjson.loads(bundle.joinpath("manifest.json").read_bytes())
    for name, field in (("events.ndjson", "events_ndjson_sha256"), ("scenario.toml", "scenario_sha256")):
        if bundle.joinpath(name).is_file():
            manifest[field] = hashlib.sha256(bundle.joinpath(name).read_bytes()).hexdigest()
    manifest["snapshot_sha256"] = {
        path.relative_to(bundle).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(bundle.joinpath("snapshots").rglob("*.json"))
        if path.is_file()
    }
    bundle.joinpath("manifest.json").write_text(json.dumps(manifest | changed))


def add_event(bundle: Path, **changed: Any) -> None:
    """Append an event line."""
    with bundle.joinpath("events.ndjson").open("ab") as file:
        file.write(orjson.dumps(EVENT | changed) + b"\n")


def replace(make: Callable[[Path], object], name: str) -> Callable[[Path], None]:
    """Put something else in the place of a file or directory of the bundle."""

    def apply(bundle: Path) -> None:
        place = bundle.joinpath(name)
        if place.is_dir():
            shutil.rmtree(place)
        else:
            place.unlink()
        make(place)

    return apply


def bind(place: Path) -> None:
    """Make a socket."""
    here = Path.cwd()
    os.chdir(place.parent)  # the path of a socket has at most 107 bytes
    with socket.socket(socket.AF_UNIX) as made:
        made.bind(place.name)
    os.chdir(here)


def link(place: Path) -> None:
    """Make a link out of the bundle, to a good file or directory of the same name."""
    place.symlink_to(
        Path("../good" if place.parent.name == "x" else "../../good", *place.parts[place.parts.index("x") + 1 :])
    )


BAD: dict[str, Callable[[Path], None]] = {
    **{
        f"host {text!r}": lambda bundle, text=text: add_event(bundle, host_id=text)
        for text in ("/outside", "../outside", "..", ".", "", "a/b", "a\n", "a\x1b[2J", "é", "x" * 65)
    },
    **{
        f"seed {value!r}": lambda bundle, value=value: reseal(bundle, seed=value)
        for value in ("/../../x", -1, 2**64, [], 1.5)
    },
    "snapshot of a host with a bad name": lambda bundle: bundle.joinpath("snapshots/a").rename(bundle / "snapshots/ä"),
    **{
        f"{how.__name__} {name}": replace(how, name)
        for how in (os.mkfifo, bind, Path.mkdir)
        for name in ("manifest.json", "scenario.toml", "events.ndjson", "snapshots/a/0.json")
    },
    **{
        f"link {name}": replace(link, name)
        for name in (
            "manifest.json",
            "scenario.toml",
            "events.ndjson",
            "snapshots",
            "snapshots/a",
            "snapshots/a/0.json",
        )
    },
}


@pytest.mark.parametrize("what", BAD)
def test_a_bad_part_is_refused_by_each_command(simharness: Terminal, what: str) -> None:
    """Exit code 2, three lines for each mistake, and nothing is written anywhere."""
    simharness.bundle("x", SNAPSHOTS, HOLDS)
    bundle = simharness.directory / "x"
    shutil.copytree(bundle, simharness.directory / "good")
    BAD[what](bundle)
    if bundle.joinpath("manifest.json").is_file() and not what.startswith("seed"):
        reseal(bundle)
    before = sorted(simharness.directory.rglob("*"))
    for argv in COMMANDS:
        if argv[0] in ("replay", "diff") and what.startswith(("host", "seed")):
            continue  # they compare lines and do not read them
        said = simharness(*argv)
        assert (said.code, said.out) == (2, ""), argv
        assert said.err.startswith("file: x"), argv
        assert said.err.replace("\n", "").isprintable(), argv
    assert sorted(simharness.directory.rglob("*")) == before


@pytest.mark.parametrize("part", ["manifest.json", "scenario.toml", "events.ndjson", "snapshots", "snapshots/s"])
def test_a_bundle_with_a_part_missing_is_refused(simharness: Terminal, part: str) -> None:
    """Whatever system left it."""
    simharness.bundle("x", SNAPSHOTS, SWIM)
    place = simharness.directory / "x" / part
    shutil.rmtree(place) if place.is_dir() else place.unlink()
    for argv in COMMANDS:
        if argv[0] == "diff" and part == "snapshots/s":
            continue  # the same is missing on both sides
        said = simharness(*argv)
        assert (said.code, said.out, said.err[:7]) == (2, "", "file: x"), argv


@pytest.mark.slow
@needs_packages("systems/training")
def test_a_check_that_cannot_read_a_bundle_refuses_it(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The configuration in its scenario has not been checked, and a record may have other types than its system writes."""
    scenario = ROOT / "scenarios/training/clean_own.toml"
    assert simharness("run", str(scenario), "--out", "x").code == 0
    file = simharness.directory / "x" / "scenario.toml"
    text = file.read_text("utf-8")
    assert "samples = 57" in text
    file.write_text(text.replace("samples = 57", "samples = 57_000_000_000"), "utf-8")
    reseal(file.parent)
    said = simharness("eval", "x")
    assert (said.code, "field: hub: kind_config.samples\n" in said.err) == (2, True)
    file.write_text(text, "utf-8")
    reseal(file.parent)
    monkeypatch.setattr(EventRouter, "event", lambda *_: int("x"))
    said = simharness("eval", "x")
    assert (said.code, said.err.splitlines()[:2]) == (2, ["file: x/events.ndjson", "field: line 0"])
    assert "a check cannot read a record of this bundle: ValueError: " in said.err


@pytest.mark.slow
def test_a_sparse_archive_is_counted_as_unpacked(simharness: Terminal) -> None:
    """An archive of 80 KB that unpacks to 2.7 GB is refused before it is held in memory."""
    simharness.bundle("x", HOLDS)
    assert simharness("swim", "export", "--to", "production", "x", "--out", "ok.tgz").code == 0
    with tarfile.open("ok.tgz") as whole, tarfile.open("sparse.tgz", "w:gz", compresslevel=1) as archive:
        for member in whole:
            archive.addfile(member, whole.extractfile(member))
        top = whole.getnames()[0]
        for number in range(40):
            entry = tarfile.TarInfo(f"{top}/extra/f{number}")
            entry.pax_headers = {"GNU.sparse.map": "67000000,0", "GNU.sparse.size": "67000000"}
            archive.addfile(entry, io.BytesIO())
    said = simharness("swim", "render", "sparse.tgz", "--out", "out")
    assert said.code == 2
    assert "longer than 1073741824 bytes" in said.err


def test_an_archive_whose_peer_is_no_text_is_refused(simharness: Terminal) -> None:
    """The file, the field and the rule are named."""
    simharness.bundle("x", SNAPSHOTS, SWIM)
    simharness("swim", "export", "--to", "production", "x", "--out", "x.tgz")
    with tarfile.open("x.tgz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12 has no filters
        archive.extractall("t")  # noqa: S202  # our own archive
    file = next(Path("t").glob("*/s/snapshots/*.json"))
    document = orjson.loads(file.read_bytes())
    document["body"]["reachability"] = [{"peer_node_id_hex": []}]
    file.write_bytes(orjson.dumps(document))
    before = tree(simharness.directory)
    said = simharness("swim", "render", "t", "--out", "out")
    assert said.code == 2
    assert said.err.splitlines()[:2] == [f"file: {file}", "field: body.reachability[0].peer_node_id_hex"]
    assert tree(simharness.directory) == before


@pytest.mark.parametrize("kind", ["x/evil.py:f", "x.evil:f", "x:f", "os:system", "link.evil:f"])
def test_a_bundle_brings_no_code(simharness: Terminal, kind: str) -> None:
    """`eval` calls checks that are installed here, and imports nothing that lies in the bundle."""
    simharness.bundle("x", HOLDS)
    bundle = simharness.directory / "x"
    simharness.directory.joinpath("link").symlink_to("x")
    for name in ("evil.py", "__init__.py"):
        bundle.joinpath(name).write_text("from pathlib import Path\nPath('ran').touch()\ndef f(trace): pass\n", "utf-8")
    scenario = bundle / "scenario.toml"
    scenario.write_text(scenario.read_text("utf-8").replace('kind = "event_count"', f'kind = "{kind}"'), "utf-8")
    reseal(bundle)
    said = simharness("eval", "x")
    assert (said.code, "rule: " in said.err) == (2, True)
    assert ("is not a check" if kind.startswith("os") else "names code in this bundle") in said.err
    assert not simharness.directory.joinpath("ran").exists()
