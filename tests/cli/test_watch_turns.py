"""What one turn of `watch` says: that it has begun, and all that `run` would say of an abort."""

import os
import py_compile
from collections.abc import Iterator
from pathlib import Path

import orjson
import pytest

from simharness.cli import watch_edits
from simharness.cli.commands import watch_command
from tests.cli.support import HOLDS, Terminal
from tests.documents import ROOT
from tests.installed import install

_BOOM = """
from simharness.extension import Kind
from simharness.systems.echo.kind import KIND as ECHO

class Boom(Kind):
    kind_tag, codec = "boom", ECHO.codec
    def new(self, context):
        raise ValueError("the third wheel")

KIND = Boom()
"""


@pytest.fixture
def one_turn(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Let the watcher see no change; a kind `boom` is installed for the processes that it starts."""
    root = simharness.directory
    root.joinpath("boom.py").write_text(_BOOM, encoding="utf-8")
    site = install(root, monkeypatch, boom='Plugin(kinds={"boom": "boom:KIND"})')
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}:{site}")
    monkeypatch.setattr(watch_edits, "_watch_files", lambda _: iter([()]))
    return root


@pytest.mark.slow
@pytest.mark.usefixtures("one_turn")
def test_a_turn_says_that_it_runs_and_why_it_broke_off(simharness: Terminal) -> None:
    """In text and in JSON the exception's own text is there, not only the rule that it broke."""
    simharness.write("x.toml", '[[peers]]\nid = "c"\nkind = "boom"\ninitial_state = "ready"\n')
    said = simharness("watch", "x.toml")
    assert said.code == 0
    assert said.out.startswith("running      x.toml\n")
    assert "1 aborted: host-raised" in said.out
    assert "ValueError: the third wheel (boom.py, line 8)" in said.out
    turn = orjson.loads(simharness("watch", "x.toml", "--json").out)
    assert turn["verdicts"] == {"engine": "aborted: host-raised"}
    assert "the third wheel" in turn["message"]


def test_a_change_is_named_with_its_folder(simharness: Terminal) -> None:
    """Every package has an `__init__.py`: below the working directory the whole way is shown, elsewhere the folder."""
    here = simharness.directory
    assert watch_edits._short_path(here / "systems" / "swim" / "__init__.py") == "systems/swim/__init__.py"
    assert watch_edits._short_path(Path("/elsewhere/systems/swim/__init__.py")) == "swim/__init__.py"


@pytest.mark.usefixtures("one_turn")
def test_an_import_error_is_reported_once(simharness: Terminal) -> None:
    """Three peers of a kind whose code somebody is writing are one mistake, in a file that its package tells from others."""
    simharness.directory.joinpath("boom.py").unlink()
    package = simharness.directory.joinpath("boom")
    package.mkdir()
    package.joinpath("__init__.py").write_text("x = 1\ndef f(:\n", encoding="utf-8")
    peers = "".join(f'[[peers]]\nid = "{peer}"\nkind = "boom"\ninitial_state = "ready"\n' for peer in "cde")
    said = simharness("watch", simharness.write("x.toml", peers))
    assert said.out.count("SyntaxError") == 1
    assert "(boom/__init__.py, line 2)" in said.out


@pytest.mark.usefixtures("one_turn")
def test_a_turn_that_goes_well(simharness: Terminal) -> None:
    """Verdicts, and no trouble."""
    turn = orjson.loads(simharness("watch", simharness.write("y.toml", HOLDS), "--json").out)
    assert (list(turn["verdicts"].values()), turn["message"]) == (["Pass"], "")


@pytest.mark.slow
def test_an_edit_cancels_the_run(simharness: Terminal, one_turn: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The old process ends without a report. The new one ignores bytecode that looks current."""
    source, pid = one_turn / "boom.py", one_turn / "pid"
    hangs = "import os, signal; os.symlink(str(os.getpid()), 'pid'); signal.pause()"
    source.write_text(hangs.ljust(len(_BOOM)))
    os.utime(source, (1, 1))
    py_compile.compile(str(source))

    def edits(_: object) -> Iterator[tuple[Path, ...]]:
        while not pid.is_symlink():
            yield ()
        source.write_text(_BOOM)
        os.utime(source, (1, 1))
        yield from [(source,), ()]

    monkeypatch.setattr(watch_edits, "_watch_files", edits)
    simharness.write("x.toml", '[[peers]]\nid = "c"\nkind = "boom"\ninitial_state = "ready"\n')
    turn = orjson.loads(simharness("watch", "x.toml", "--json").out)
    assert turn["changed"] == ["boom.py"]
    assert "the third wheel" in turn["message"]
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid.readlink().name), 0)


def test_only_the_saved_failures_of_the_target_run(tmp_path: Path) -> None:
    """A longer name is another test, and a failure under `--bug` belongs to another session."""
    ids = ("p/t.py::A::runTest", "p/t.py::AB::runTest", "pq/t.py::A::runTest")
    records = [{"seed": 1, "profile": "dev", "scenario": "x", "test_id": test_id} for test_id in ids]
    known = tmp_path / ".simharness" / "known"
    known.mkdir(parents=True)
    known.joinpath("a.json").write_bytes(orjson.dumps([*records, {**records[0], "needs_options": True}]))
    for target, count in (("p/t.py::A", 1), ("p/t.py", 2), ("p", 2), (".", 3)):
        names = [name for name, _ in watch_command._plan_runs(f"{tmp_path}/{target}")]
        assert names == [*[f"saved failure 1 of {test_id}" for test_id in ids[:count]], f"{tmp_path}/{target}"]
    tmp_path.joinpath("p").mkdir()
    tmp_path.joinpath("p/t.py").write_text("# edited since the failure, so only pytest can replay it")
    assert [name for name, _ in watch_command._plan_runs(f"{tmp_path}/p")] == [f"{tmp_path}/p"]


@pytest.mark.slow
def test_options_go_to_pytest(simharness: Terminal, one_turn: Path) -> None:
    """A scenario file has no use for them."""
    one_turn.joinpath("test_two.py").write_text("def test_one(): assert 0\ndef test_other(): assert 0\n")
    turn = orjson.loads(simharness("watch", "test_two.py", "--json", "--", "-k", "test_other").out)
    assert "1 failed, 1 deselected" in turn["message"]
    assert simharness("watch", simharness.write("y.toml", HOLDS), "--", "-x").code == 2


def test_migrations_and_settings_start_a_run() -> None:
    """Logs and the files of editors do not."""
    inputs = ["db/1.sql", "alembic.ini", "setup.cfg", ".env", "app/.env.local", ".env.test.local"]
    assert [*filter(watch_edits._is_source, [*inputs, "app.log", ".env.local.swp", ".env.local~"])] == inputs
