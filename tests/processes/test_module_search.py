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
        "for name in 'XY': sys.path.insert(0, name)",
        "with open('x') as file: sys.path = [file.read()]",
        "if os: pass\nelse: sys.path.insert(0, 'vendor')",
        "if not monkey.patch_all(): pass",
        "def prepare(): sys.path.insert(0, 'vendor')\nprepare()",
        "conf.load()",
        "def prepare(): conf.load()\nprepare()",
        "from conf import load as prepare\nprepare()",
        "class Settings:\n    def __init__(self): conf.load()\nSettings()",
        "sys.path.insert(0, 'vendor')",
        "sys.path[:0] = ['vendor']",
    ],
)
def test_no_import_is_shared_after_an_import_change(tmp_path: Path, change: str) -> None:
    """A function changes nothing until it is called."""
    (tmp_path / "conf.py").write_text("def load(): store()\ndef store(): sys.path.insert(0, 'vendor')")
    code = f"import conf\nprint()\nimport wave\n{change}\nimport colorsys"
    assert module_search.imports_of_code(code.encode(), str(tmp_path)).packages == ("wave",)


def test_a_new_site_directory_may_affect_imports(tmp_path: Path) -> None:
    """It extends the search path."""
    (file := tmp_path / "vendor.py").write_text("import site; site.addsitedir('vendored')")
    assert module_search.may_affect_imports(str(file))
