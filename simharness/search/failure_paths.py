"""Name the folder and the files of a failure. `report/artefacts.py` writes them."""

import re
from typing import Final

from simharness.search.failures import Failure
from simharness.search.session_options import Session, short_hash

VIEW: Final = "view.html"
"""The run page in a failure's folder."""
REPORT: Final = "report.md"
"""The full report. A folder with this file is recognised as a failure's folder."""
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
    """Return the name of a failure's folder: the test name, a hash, and a number from the second failure on."""
    test = failure.test_id or failure.property_name
    node_id, bracket, parameters = test.partition("[")
    test_name = node_id.removesuffix("::runTest").rpartition("::")[2]
    readable = _safe_for_path(test_name + bracket + parameters)[:_MAX_NAME_IN_FOLDER].strip(".-_")
    name = f"{readable or 'test'}-{_unique_suffix(test, failure.property_name)}"
    number = failure.discovery.number
    return name if number == 1 else f"{name}-{number}"


def file_name(test_id: str, property_name: str) -> str:
    """Return a name that is unique for each property of a test, and valid for every test id."""
    test = test_id or property_name
    readable = _safe_for_path(test)[-_MAX_NAME_IN_FILE:].lstrip(".-")
    return f"{readable}-{_unique_suffix(test, property_name)}"


def _unique_suffix(test: str, property_name: str) -> str:
    return short_hash(f"{test} {property_name}")


def _safe_for_path(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9._]", "-", text)
