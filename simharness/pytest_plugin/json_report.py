"""`--sim-json`: writes the results of a session to a file."""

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

_FORMAT: Final = 1


class JsonReport:
    """Collects the records of all searches. Under pytest-xdist, only the controller writes the file.

    Raises:
        UsageError: If the file cannot be written.
    """

    def __init__(self, config: pytest.Config, path: str) -> None:
        if not path.endswith(".json"):  # `--sim-json test_bank.py` must not overwrite the test
            raise pytest.UsageError(f"--sim-json: {path!r} does not end in .json. Write --sim-json=results.json")
        self._path = Path(config.invocation_params.dir, path)
        self._worker: str = getattr(config, "workerinput", {}).get("workerid", "")
        self._part_prefix = f".simharness-{session_state.seed(config)}-"
        self._reports: list[pytest.TestReport] = []
        self._records: list[ResultRecord] = []
        if not self._worker:
            self._write(None)  # if this session is killed, the Pass of an earlier one must not remain

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the reports, which hold the records."""
        self._reports.append(report)

    def leave_for_controller(self, records: Sequence[ResultRecord]) -> None:
        """Pass on the records of an interrupted worker. After Ctrl-C the controller reads no more reports."""
        with suppress(RefusedError):  # the controller reports a folder that cannot be written
            write_file(self._path.with_name(self._part_prefix + self._worker), _encode(records))

    @pytest.hookimpl(trylast=True)  # after the workers have ended
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Write the file. If that fails, so does the session."""
        if self._worker:
            return
        self._records = msgspec.convert(session_state.records_in(self._reports), list[ResultRecord])
        for part in sorted(self._path.parent.glob(f"{self._part_prefix}*")):
            self._records += msgspec.convert(json.loads(part.read_bytes()), list[ResultRecord])
            part.unlink()
        try:
            self._write(int(session.exitstatus))
        except pytest.UsageError as error:
            session.exitstatus = session.exitstatus or pytest.ExitCode.USAGE_ERROR
            sys.stderr.write(f"\nERROR: {error}\n")

    def _write(self, exit_status: int | None) -> None:
        searches = sorted(self._records, key=attrgetter("test"))
        try:
            write_file(self._path, _encode({"format": _FORMAT, "exit_status": exit_status, "searches": searches}))
        except RefusedError as error:
            raise pytest.UsageError(f"--sim-json: {self._path}: {error.problems[0].rule}") from None


def _encode(value: object) -> bytes:
    # A message of the system may have lone surrogates, which only the standard library encodes.
    return f"{json.dumps(msgspec.to_builtins(value), indent=2)}\n".encode()
