"""Installs systems for one test, as pip would: modules and a dist-info folder on the search path."""

import sys
from pathlib import Path

import pytest


def install(directory: Path, monkeypatch: pytest.MonkeyPatch, **declarations: str) -> Path:
    """Install a distribution for each system, given as a Python expression. Return the folder that holds them."""
    site = directory.joinpath("site")
    for name, declaration in declarations.items():
        module = f"{name}_system"
        metadata = site.joinpath(f"{name}-1.dist-info")
        metadata.mkdir(parents=True)
        metadata.joinpath("METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n", encoding="utf-8")
        metadata.joinpath("entry_points.txt").write_text(
            f"[simharness.systems]\n{name} = {module}:SYSTEM\n", encoding="utf-8"
        )
        source = f"from simharness.extension import Option, Plugin, Subcommand\n\nSYSTEM = {declaration}\n"
        site.joinpath(f"{module}.py").write_text(source, encoding="utf-8")
        monkeypatch.delitem(sys.modules, module, raising=False)
    monkeypatch.syspath_prepend(site)
    return site
