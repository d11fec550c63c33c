"""README.md has commands of the right form. `.ci/run` runs the one for the tests."""

import re
import shutil
import tomllib
from pathlib import Path

import pytest

from tests.documents import ROOT, block

README = "README.md"


def test_the_setup_commands() -> None:
    """Each is one line that makes its own environment, installs into it and runs pytest from it; CI runs them for real."""
    form = re.compile(
        r"python3 -m venv (?P<venv>\S+) && (?P=venv)/bin/pip install -q -e \S+ && (?P=venv)/bin/pytest -n auto (?P<what>\S+)/\n"
    )
    found = {name: form.fullmatch(block(README, "ci", name).text) for name in ("main", "test")}
    assert all(found.values())
    assert {name: match["what"] for name, match in found.items() if match} == {"main": "properties", "test": "tests"}
    assert len({match["venv"] for match in found.values() if match}) == 2
    assert ".venv*/" in ROOT.joinpath(".gitignore").read_text(encoding="utf-8").splitlines()
    assert all(match["venv"].startswith(".venv") for match in found.values() if match)
    assert f"`. {found['main']['venv']}/bin/activate`" in ROOT.joinpath(README).read_text(encoding="utf-8")


def description(root: Path, **more: object) -> str:
    """Return the description for PyPI that the build makes of the README in `root`, with more fields in `[project]`."""
    core = pytest.importorskip("hatchling.metadata.core")
    manager = pytest.importorskip("hatchling.plugin.manager")
    settings = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text(encoding="utf-8"))
    settings["project"].update(more)
    return core.ProjectMetadata(str(root), manager.PluginManager(), settings).core.readme


@pytest.mark.parametrize(
    ("urls", "link", "image"),
    [
        ({}, "the `a` page (`docs/a.md`)", "a run (`docs/b.svg`)"),
        (
            {"Repository": "https://example.org/r/"},
            "[the `a` page](https://example.org/r/blob/HEAD/docs/a.md#top)",
            "![a run](https://example.org/r/raw/HEAD/docs/b.svg)",
        ),
    ],
)
def test_relative_links_are_replaced_for_pypi(urls: dict[str, str], link: str, image: str, tmp_path: Path) -> None:
    unchanged = "[a](https://example.org) [b](#top) `calls[0](x)`\n```python\n`calls[1](x)\n```\n"
    shutil.copytree(ROOT / ".build", tmp_path / ".build")
    tmp_path.joinpath("simharness").symlink_to(ROOT / "simharness")
    tmp_path.joinpath(README).write_text(f"{unchanged}[the `a` page](docs/a.md#top), ![a run](docs/b.svg)")
    assert description(tmp_path, urls=urls) == f"{unchanged}{link}, {image}"


def test_no_link_is_dead_on_pypi() -> None:
    """This also finds the forms that the build does not replace: references and HTML."""
    prose = re.sub(r"(?ms)^```.*?^```", "", description(ROOT))
    targets = re.findall(r"""(?m)(?:\]\(|^\[.+\]: |(?:href|src)=["'])(\S+)""", prose)
    assert targets
    assert [target for target in targets if not target.startswith(("https://", "#"))] == []
