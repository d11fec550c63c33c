"""Run one property of a job inside a test, with the forks of torch that all tests share."""

from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import pytest

from simharness.report.failure_text import InconclusiveSearchError
from simharness.report.vacuity_text import why_vacuous
from simharness.search import session_options
from simharness.search.options import Options
from simharness.support.errors import UnavailableError
from simharness.systems.training import pytorch

JOBS = Path(__file__).with_name("jobs")
Judge = Callable[..., dict[str, str]]


def require(*packages: str) -> None:
    """Skip the test without these packages, or fail it under `--sim-no-skip`."""
    for package in packages:
        if find_spec(package) is None:
            raise UnavailableError(f"needs {package}")


@pytest.fixture
def judge(request: pytest.FixtureRequest, tmp_path: Path) -> Judge:
    """A function that runs the named properties of a job, or all. It returns the text of each that does not pass."""
    require("torch")

    def run(job: pytorch.Job, *names: str, **options: Any) -> dict[str, str]:
        tests = pytorch.properties(job)
        names = names or tuple(name.removeprefix("test_") for name in vars(tests) if name.startswith("test_"))
        texts = {}
        for name in names:
            # All properties run as the same test, so they would share its output directory.
            search = Options(seed=1, shrink_seconds=1, directory=mkdtemp(dir=tmp_path), **options)
            with session_options.using(search) as session:
                session.observer.stopwatch = lambda _: lambda: False  # results must not depend on the machine's speed
                try:
                    getattr(tests(), f"test_{name}")(request)
                except (pytest.fail.Exception, pytest.skip.Exception) as outcome:
                    texts[name] = str(outcome)
                except InconclusiveSearchError:
                    texts[name] = "\n".join(why_vacuous(session.results()[-1], session.options))
        return texts

    return run
