"""The markers that skip a property or expect its failure."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from properties.real.entries import read_folder
from simharness.report.failure_text import PropertyFailedError
from simharness.simulator.scenario_files.requirements import unmet_requirements


ENTRIES: Final = read_folder(Path(__file__).resolve().parent)


def needs(*requirements: str) -> pytest.MarkDecorator:
    """Skip a property unless these requirements for pip are installed."""
    reason = unmet_requirements(requirements)
    return pytest.mark.skipif(bool(reason), reason=reason)


def known_bug(symptom: str, *, name: str) -> pytest.MarkDecorator:
    """Expect a failure whose headline or evidence matches `symptom`. A search may miss the bug, so it may pass."""

    def is_the_bug(error: PropertyFailedError) -> bool:
        failure = error.failure
        # A check that raises an exception aborts the run, and that report has the name of the check too.
        text = "\n".join((failure.headline, *failure.evidence))
        return failure.kind != "engine_abort" and re.search(symptom, text) is not None

    raises = pytest.RaisesExc(PropertyFailedError, check=is_the_bug)
    return pytest.mark.xfail(raises=raises, strict=False, reason=f"known bug: {name}")


def public_bug(name: str) -> Callable[[type], type]:
    """Mark the property of an entry: the fixed version must pass, the faulty one may fail, and any other is skipped."""
    entry = ENTRIES[name]
    (bug,) = entry.findings
    if bug.fixed_in and not unmet_requirements(bug.fixed_in):
        return needs(*bug.fixed_in)
    return lambda machine: needs(*entry.dependencies)(known_bug(bug.symptom, name=name)(machine))
