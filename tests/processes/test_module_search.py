"""The modules that a template imports before it starts programs."""

import sys
from pathlib import Path

import pytest

from simharness.processes.host.module_search import imports_of


def test_used_attributes_of_installed_modules_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Attributes can stand for submodules that their package imports on first use. Modules of the program itself are left out."""
    tmp_path.joinpath("node.py").write_text(
        "import json\nimport peer as other\n\ndef main():\n    json.decoder, other.name, main.x\n"
    )
    tmp_path.joinpath("peer.py").write_text("import logging as log\nfrom email import message\nlog.handlers\n")
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    found = imports_of("node").packages
    assert found == ("json", "logging", "email", "email.message", "logging.handlers", "json.decoder")
