"""An outage can explain torchrun's `ChildFailedError` only if that hides no error of a worker."""

import pytest

from tests.processes.executable.support import python, run

pytestmark = pytest.mark.slow
LAUNCHER = """
import subprocess, sys

class ChildFailedError(Exception):  # `tests/starts/test_torch_errors.py` has the real one
    __module__ = "torch.distributed.elastic.multiprocessing.errors"

error = ChildFailedError()
error.failures = {}
for rank, code in enumerate(sys.argv[1:]):
    worker = error.failures[rank] = subprocess.Popen([sys.executable, "-c", "import os; " + code])
    worker.exitcode = worker.wait()
raise error
"""
RAISES = "raise ConnectionError"
TERMINATED = "os.kill(os.getpid(), 15)"
KILLED = "os.kill(os.getpid(), 9)"
EXITS = "os._exit(1)"


def test_only_workers_that_were_killed_or_reported_their_error_are_excusable() -> None:
    cases = [
        ((RAISES, TERMINATED), "outage error"),
        ((KILLED,), "lost child process"),
        ((RAISES, EXITS), None),
        ((TERMINATED,), None),
    ]
    ran = run({f"p{index}": python("-c", LAUNCHER, *workers) for index, (workers, _) in enumerate(cases)})
    symptoms = [ran.of(f"p{index}", "ProgramFailed")[-1].get("symptom") for index in range(len(cases))]
    assert symptoms == [symptom for _, symptom in cases]
