"""The modules that a template imports before it starts programs."""

import sys
from pathlib import Path

import pytest

from simharness.processes.shared import module_search
from simharness.processes.shared.module_search import imports_of


def test_used_attributes_of_installed_modules_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Attributes can stand for submodules that their package imports on first use. Modules of the program itself are left out."""
    tmp_path.joinpath("node.py").write_text(
        "import json\nimport peer as other\n\ndef main():\n    json.decoder, other.name, main.x\n"
    )
    tmp_path.joinpath("peer.py").write_text("import logging as log\nfrom email import message\nlog.handlers\n")
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    found = imports_of("node").packages
    assert found == ("json", "logging", "email", "email.message", "logging.handlers", "json.decoder")


@pytest.mark.parametrize(
    "change",
    [
        "os.environ['X'] += 'b'",
        "os.environ |= {'X': 'b'}",
        "del os.environ['X']",
        "os.environ.clear()",
        "for name in 'XY': os.environ[name] = 'b'",
        "with open('x') as file: os.environ['X'] = file.read()",
        "if os: pass\nelse: os.environ['X'] = 'b'",
        "if not load_dotenv(): pass",
        "def prepare(): os.environ['X'] = 'b'\nprepare()",
        "conf.load()",
        "def prepare(): conf.load()\nprepare()",
        "from conf import load as prepare\nprepare()",
        "class Settings:\n    def __init__(self): conf.load()\nSettings()",
        "sys.path.insert(0, 'vendor')",
        "sys.path[:0] = ['vendor']",
    ],
)
def test_no_import_is_shared_after_a_change_of_the_environment(tmp_path: Path, change: str) -> None:
    """A function changes nothing until it is called."""
    (tmp_path / "conf.py").write_text("def load(): store()\ndef store(): os.environ['X'] = 'b'")
    code = f"import conf\nprint()\nimport wave\n{change}\nimport colorsys"
    assert module_search.imports_of_code(code.encode(), str(tmp_path)).packages == ("wave",)


@pytest.mark.parametrize(
    ("code", "is_alias"),
    [
        ("env = os.environ", True),
        ("from os import environ as env", True),
        ("from os import environ\ndef env(): return environ", True),
        ("env = os.environ | {}", False),
        ("def wsgi(environ): env = environ", False),
    ],
)
def test_no_import_is_shared_after_an_alias_of_the_environment(tmp_path: Path, code: str, is_alias: bool) -> None:
    (tmp_path / "conf.py").write_text(code)
    for main in (code, "import conf"):
        found = module_search.imports_of_code(f"{main}\nimport wave".encode(), str(tmp_path))
        assert ("wave" in found.packages, found.allows_others) == (not is_alias, not is_alias)


def test_a_new_site_directory_may_affect_imports(tmp_path: Path) -> None:
    """It extends the search path."""
    (file := tmp_path / "vendor.py").write_text("import site; site.addsitedir('vendored')")
    assert module_search.may_affect_imports(str(file))
