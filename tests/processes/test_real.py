"""The files of scenarios/real show what they say: faults of packages from PyPI, each in the version that its header names."""

import pytest

from properties.real.known_bugs import BUGS
from simharness.scenario.requirements import unmet_requirements
from tests.scenario_files.library import REAL, declared, finished, header, verdicts


@pytest.mark.parametrize("name", REAL)
def test_a_file_requires_the_faulty_version(name: str) -> None:
    requires, bug = header(name).requires, BUGS.get(name.removeprefix("real/").removesuffix(".toml"))
    assert requires[0].split("==") == header(name).reproduces.split(",")[0].split()
    assert bug is None or requires == tuple(bug.faulty.split())


@pytest.mark.slow
@pytest.mark.parametrize("name", REAL)
def test_the_package_has_the_fault(name: str) -> None:
    """The run fails by its one assertion. Unless that is about a failed program, no program fails or ends unasked."""
    if reason := unmet_requirements(header(name).requires):
        pytest.skip(reason)
    outcomes = [verdict.outcome for verdict in verdicts(name)]
    if getattr(declared(name).assertions[0], "event_kind", None) == "ProgramFailed":
        assert outcomes in (["Fail"], ["Fail", "Pass"])  # a file with stalls also asserts that they occur
        return
    assert outcomes == ["Fail", "Pass"]
    ends = [text for text in map(str, finished(name).records) if "ProgramEnded" in text]
    assert [text for text in ends if "'signal': 9" not in text] == []  # a `process_exit` sends that signal
