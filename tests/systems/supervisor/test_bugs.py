"""The planted bugs: a closed list, off by default, and each one used in the code."""

import inspect
import re
from pathlib import Path

import pytest

import simharness.systems.supervisor as package
from simharness.systems.supervisor import checkpoint, operator_commands, process, record_transitions
from simharness.systems.supervisor.backend import Adapter
from simharness.systems.supervisor.config import NO_BUGS, SupervisorBug
from simharness.systems.supervisor.decide import next_step
from simharness.systems.supervisor.planted_bugs import BUGS
from simharness.systems.supervisor.store.files import FileStore
from simharness.systems.supervisor.store.memory import MemoryRecord

FOLDER = Path(package.__path__[0])
SOURCES = {path.name: path.read_text("utf-8") for path in sorted([*FOLDER.glob("*.py"), *FOLDER.glob("store/*.py")])}
CODE = "".join(text for name, text in SOURCES.items() if name != "config.py")


@pytest.mark.parametrize("bug", list(SupervisorBug))
def test_each_is_read_and_named(bug: SupervisorBug) -> None:
    """Each planted bug is asked for in the code, and the table says which rule it reverts."""
    assert bug.value == bug.name
    assert re.search(rf"SupervisorBug\.{bug.name}\b", CODE)
    assert re.search(r"\(R\d+", next(planted.breaks for planted in BUGS if planted.name == bug.name))


@pytest.mark.parametrize(
    "reader",
    [
        *(
            record_transitions.apply,
            record_transitions.extend,
            record_transitions.fold,
            next_step,
            process.supervisor,
            operator_commands.command,
            operator_commands.answer,
        ),
        *(checkpoint.resolve, FileStore, MemoryRecord, Adapter),
    ],
)
def test_off_by_default(reader: object) -> None:
    """Everything that can revert a rule takes the set of bugs explicitly, and it is empty unless given."""
    assert callable(reader)
    assert inspect.signature(reader).parameters["bugs"].default == NO_BUGS == frozenset()
