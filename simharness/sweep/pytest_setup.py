"""What pytest does before it runs a property. A sweep imports the same files, and names the set-up that it cannot run."""

import re
from pathlib import Path
from typing import Final

from simharness.model.code_reference import load_reference
from simharness.properties.seeded_examples import SEPARATOR
from simharness.properties.vacuity import Goals

_SETUP: Final = rb"autouse *= *True|usefixtures\(|def (setup_module|setUpModule|setUp|setUpClass)\("


def import_conftests(target: str) -> None:
    """Import each `conftest.py` of a test id. They may change the code under test.

    Raises:
        InputError: If one cannot be imported.
    """
    for file in _files(target)[:-1]:
        load_reference(f"{file}:__name__")


def goals_of_setup(target: str) -> Goals:
    """Return a missed goal for each file of a test id that has automatic fixtures or set-up functions."""
    return {f"setup:{file.name}": False for file in _files(target) if re.search(_SETUP, file.read_bytes())}


def _files(target: str) -> list[Path]:
    """Return each `conftest.py` from the working directory down, then the test module. Nothing if the target is no test id."""
    module, here = Path(target.partition(SEPARATOR)[0]), Path.cwd()
    if SEPARATOR not in target or not module.is_file():
        return []
    folders = [folder for folder in reversed(module.resolve().parents) if folder.is_relative_to(here)]
    return [*[file for folder in folders if (file := folder.joinpath("conftest.py")).is_file()], module]
