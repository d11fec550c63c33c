"""`--sim-json`: writes the result of each search in a session to a JSON file.

The file is written twice: at the start, with no searches and a null exit status, and again at the
end. Results normally arrive with the test reports. After Ctrl-C, however, the pytest-xdist
controller reads no more reports. Each worker then leaves its last results in a "part" file next to
the output file, and the controller merges and deletes those.
"""

import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Final

import msgspec
import pytest

from simharness.pytest_plugin import session_state
from simharness.search.result_record import ResultRecord
from simharness.simulator.bundle.files import write_file
from simharness.support.errors import RefusedError

_FORMAT_VERSION: Final = 1


class JsonReport:
    """Collects the records of all searches. Under pytest-xdist, only the controller writes the file.

    Raises:
        UsageError: If the file cannot be written.
    """

    def __init__(self, config: pytest.Config, path: str) -> None:
        if not path.endswith(".json"):  # `--sim-json test_bank.py` must not overwrite the test
            raise pytest.UsageError(f"--sim-json: {path!r} does not end in .json. Write --sim-json=results.json")
        self._path = Path(config.invocation_params.dir, path)
        self._worker_id: str = getattr(config, "workerinput", {}).get("workerid", "")
        """The id of this xdist worker. Empty in the controller, and without xdist."""
        self._part_prefix = f".simharness-{session_state.seed(config)}-"
        """The seed is common to all workers, and keeps other sessions' part files apart."""
        self._reports: list[pytest.TestReport] = []
        if not self._worker_id:
            # If this session is killed, the file must not still show an earlier session's Pass.
            self._write([], exit_status=None)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the reports, which hold the records."""
        self._reports.append(report)

    def leave_for_controller(self, records: Sequence[ResultRecord]) -> None:
        """Write the records of an interrupted worker to its part file."""
        with suppress(RefusedError):  # the controller reports a folder that cannot be written
            write_file(self._path.with_name(self._part_prefix + self._worker_id), _encode(records))

    @pytest.hookimpl(trylast=True)  # after the workers have ended
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Write the file. If that fails, so does the session."""
        if self._worker_id:
            return
        records = msgspec.convert(session_state.records_in(self._reports), list[ResultRecord])
        for part in sorted(self._path.parent.glob(f"{self._part_prefix}*")):
            records += msgspec.convert(json.loads(part.read_bytes()), list[ResultRecord])
            part.unlink()
        try:
            self._write(records, int(session.exitstatus))
        except pytest.UsageError as error:
            if session.exitstatus == pytest.ExitCode.OK:
                session.exitstatus = pytest.ExitCode.USAGE_ERROR
            sys.stderr.write(f"\nERROR: {error}\n")

    def _write(self, records: Sequence[ResultRecord], exit_status: int | None) -> None:
        searches = msgspec.to_builtins(sorted(records, key=attrgetter("test")))
        for search in searches:
            del search["list_summary"]
        try:
            write_file(
                self._path, _encode({"format": _FORMAT_VERSION, "exit_status": exit_status, "searches": searches})
            )
        except RefusedError as error:
            raise pytest.UsageError(f"--sim-json: {self._path}: {error.problems[0].rule}") from None


def _encode(value: object) -> bytes:
    # Messages from the code under test may contain lone surrogates, which msgspec cannot encode.
    return f"{json.dumps(msgspec.to_builtins(value), indent=2)}\n".encode()
