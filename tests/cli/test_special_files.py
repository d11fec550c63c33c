"""Files that are none, in the place of each input: a FIFO, a device, a directory, links to nowhere and to themselves."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.support import BREAKS, Terminal
from tests.optional_packages import needs_packages

KINDS: dict[str, Callable[[Path], object]] = {
    "fifo": os.mkfifo,
    "device": lambda place: place.symlink_to("/dev/zero"),
    "directory": Path.mkdir,
    "link to itself": lambda place: place.symlink_to(place.name),
    "link to nowhere": lambda place: place.symlink_to("nowhere"),
}
COMMANDS = (
    "check x",
    "run x",
    "shrink x",
    "explain x",
    "live x",
    "view x",
    "view good.toml x",
    "eval x",
    "replay x",
    "diff x x",
    "swim render x --out out",
    "swim export --to production x --out out",
    "swim calibrate good.toml=x",
    "sweep supervisor --seed 0 --merge x",
    "training crosscheck x",
    "training report --from x --out out",
    "training report --sweep x --out out",
    "training report --bugs x --out out",
    "bugs x",
    "check extends.toml",
)


@pytest.mark.parametrize("kind", KINDS)
@needs_packages("live", "systems/training", "systems/supervisor")
def test_each_command_refuses_it(simharness: Terminal, kind: str) -> None:
    """At once, with exit code 2. Nothing is written."""
    simharness.write("good.toml", BREAKS)
    simharness.directory.joinpath("extends.toml").write_text('[base]\nextends = "x"\n', "utf-8")
    KINDS[kind](simharness.directory / "x")
    before = sorted(simharness.directory.rglob("*"))
    for line in COMMANDS:
        said = simharness(*line.split())
        assert (said.code, said.out) == (2, ""), line
        assert "rule: " in said.err, line
    assert sorted(simharness.directory.rglob("*")) == before


@pytest.mark.parametrize("kind", ["fifo", "device", "directory"])
def test_no_command_writes_over_it(simharness: Terminal, kind: str) -> None:
    """A place that `--out` names must be free, or hold what the command wrote before."""
    simharness.write("good.toml", BREAKS)
    place = simharness.directory / "x"
    KINDS[kind](place)
    if kind == "directory":
        place.joinpath("mine").touch()
    mode = place.lstat()
    for line in ("run", "view", "shrink", "explain", "sweep --seeds 0..1 --jobs 1"):
        said = simharness(*line.split(), "good.toml", "--out", "x")
        assert said.code == 2, line
    assert os.path.samestat(place.lstat(), mode)
