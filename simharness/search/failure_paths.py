"""Name the folder and the files of a failure. `report/artefacts.py` writes them.

A folder is named after its content: the test, what failed, and the scenario. So a path in a printed
command can never come to hold a different failure, and a failure that recurs gets its old folder.
"""

import hashlib
import re
from typing import Final

from simharness.search.failures import Failure
from simharness.search.session_options import Session, short_hash
from simharness.simulator.scenario_files.emit import emit

PASSING: Final = "passing.toml"
"""The most similar scenario that passes, if shrinking has met one."""
VIEW: Final = "view.html"
"""The run page in a failure's folder."""
REPORT: Final = "report.md"
"""The full report. A folder with this file is recognised as a failure's folder."""
_HASH_DIGITS: Final = 8
_MAX_NAME_IN_FOLDER: Final = 30
"""With this many characters of the test name, the replay command fits into 100 columns."""
_MAX_NAME_IN_FILE: Final = 80


def folder(failure: Failure, session: Session) -> str:
    """Return the folder of a failure's artefacts, relative to where pytest runs."""
    return f"{session.options.artefacts}/failures/{folder_name(failure)}"


def scenario_path(failure: Failure, session: Session) -> str:
    """Return the path of a failure's scenario file, relative to where pytest runs."""
    return f"{folder(failure, session)}/scenario.toml"


def folder_name(failure: Failure) -> str:
    """Return the name of a failure's folder: the test name, and a hash of the failure."""
    test = failure.test_id or failure.property_name
    node_id, bracket, parameters = test.partition("[")
    test_name = node_id.removesuffix("::runTest").rpartition("::")[2]
    readable = _safe_for_path(test_name + bracket + parameters)[:_MAX_NAME_IN_FOLDER].strip(".-_")
    content = "\n".join((test, failure.property_name, failure.signature, emit(failure.scenario, brief=True)))
    digest = hashlib.sha256(content.encode(errors="backslashreplace")).hexdigest()
    return f"{readable or 'test'}-{digest[:_HASH_DIGITS]}"


def file_name(test_id: str, property_name: str) -> str:
    """Return a name that is unique for each property of a test, and valid for every test id."""
    test = test_id or property_name
    readable = _safe_for_path(test)[-_MAX_NAME_IN_FILE:].lstrip(".-")
    return f"{readable}-{short_hash(f'{test} {property_name}')}"


def _safe_for_path(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9._]", "-", text)
