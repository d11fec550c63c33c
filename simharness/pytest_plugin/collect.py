"""Test items for scenario files, which are judged by their header, and for invalid machines, which report their error."""

import inspect
from collections.abc import Iterator
from typing import Any

import pytest

from simharness.contracts.assertions import Verdict
from simharness.core.errors import EngineAbort, RefusedError
from simharness.properties import session_options
from simharness.properties.coverage import check_counter, count
from simharness.properties.effects import Effects
from simharness.properties.failures import Failure, describe, of_verdicts
from simharness.properties.judge_run import aborted
from simharness.properties.machine import SimulationMachine
from simharness.properties.scenario_header import Header, header_of
from simharness.properties.session_options import with_session_options
from simharness.pytest_plugin.artefacts import save_failure
from simharness.scenario.loader import load
from simharness.simulation import Run, simulate


class ScenarioFailed(Exception):  # noqa: N818  # named like the outcome it reports
    """A scenario does not give the result that its header expects."""


class ScenarioFile(pytest.File):
    """One scenario file; it holds one test."""

    def collect(self) -> Iterator[pytest.Item]:
        """Read the header."""
        try:
            header = header_of(self.path.read_text(encoding="utf-8"), file=str(self.path))
        except RefusedError as error:
            raise self.CollectError(str(error)) from None
        except (OSError, UnicodeDecodeError) as error:
            raise self.CollectError(f"file: {self.path}\nfield: (io)\nrule: {error}") from None
        item: ScenarioItem = ScenarioItem.from_parent(self, name=self.path.stem)
        item.header = header
        yield item


class ScenarioItem(pytest.Item):
    """Runs a scenario and compares its verdicts with the expectation of its header."""

    header: Header

    def runtest(self) -> None:
        """Load, run, judge."""
        now = session_options.current()
        loaded = load(self.path, now.kinds, reconfigure=with_session_options)
        scenario = loaded.scenario
        observer = Effects()
        try:
            played = simulate(scenario, now.kinds, observer=observer)
        except EngineAbort as abort:
            failure = aborted(abort, scenario, test_id=self.nodeid)
            raise ScenarioFailed(f"{describe(failure, now)}\n{save_failure(failure, now)}") from None
        verdicts = played.verdicts
        seen = count(played.records, scenario, verdicts, observer)
        wrong = self._wrong(verdicts, seen.get(self.header.counter or "", 0))
        if wrong is not None:
            raise ScenarioFailed(self._explain(wrong, played, verdicts))

    def _wrong(self, verdicts: tuple[Verdict, ...], counted: int) -> str | None:
        """Return how the run contradicts the header, or None."""
        match self.header.expected:
            case "pass-now":
                others = [verdict for verdict in verdicts if verdict.outcome != "Pass"]
                return f"{len(others)} of {len(verdicts)} verdicts are no Pass" if others else None
            case "fail-until-fix":
                failed = any(verdict.outcome == "Fail" for verdict in verdicts)
                fixed = "no verdict is Fail. If the bug is fixed, change the line to `# expected: pass-now`"
                return None if failed else fixed
            case "sensitivity-study":
                return None if counted else f"counter {self.header.counter} is zero: the study shows nothing"

    def _explain(self, wrong: str, played: Run, verdicts: tuple[Verdict, ...]) -> str:
        now = session_options.current()
        lines = [f"{self.path}", f"expected: {self.header.expected}; {wrong}"]
        lines += [f"  {verdict.outcome:12} {verdict.name} {verdict.kind}" for verdict in verdicts]
        failure: Failure | None = of_verdicts(
            verdicts,
            played.records,
            property_name=played.scenario.name,
            scenario=played.scenario,
            digest=played.digest,
            test_id=self.nodeid,
        )
        if failure is not None:
            lines += ["", describe(failure, now), save_failure(failure, now)]
        return "\n".join(lines)

    def repr_failure(self, excinfo: pytest.ExceptionInfo[BaseException], style: Any = None) -> Any:
        """Describe the failure. A traceback appears only for bugs in simharness."""
        if isinstance(excinfo.value, ScenarioFailed | RefusedError):
            return str(excinfo.value)
        return super().repr_failure(excinfo, style)

    def reportinfo(self) -> tuple[Any, int, str]:
        """Return the location of the scenario."""
        return self.path, 0, f"scenario: {self.name}"


class RefusedMachine(pytest.Collector):
    """Replaces the test of an invalid machine."""

    reason = ""

    def collect(self) -> Iterator[pytest.Item]:
        """Raise the error of the machine."""
        raise self.CollectError(self.reason)


def refusal_of(machine: type[SimulationMachine]) -> str | None:
    """Return why a machine is invalid, with the place of its definition, or None."""
    name = machine.__qualname__
    if getattr(machine, "scenarios", None) is None:
        return f"{_place(machine)}: {name} has no peers: set `scenarios` to a strategy of base scenarios"
    if not machine.assertions:
        return f"{_place(machine)}: {name} has no assertion: set `assertions`, or it can never fail"
    for counter in machine.requires or ():
        try:
            check_counter(counter, file=_place(machine), field=f"{name}.requires")
        except RefusedError as error:
            return str(error)
    return None


def _place(machine: type[SimulationMachine]) -> str:
    file = inspect.getsourcefile(machine) or machine.__module__
    return f"{file}:{inspect.getsourcelines(machine)[1]}"
