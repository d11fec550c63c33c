"""Test items for scenario files, which are judged by their header, and for invalid machines, which report their error."""

import inspect
from collections.abc import Iterator
from typing import Any

import pytest

from simharness.pytest_plugin.reports import Reports
from simharness.search import session_options
from simharness.search.coverage.counters import check_counter
from simharness.search.failures import Failure
from simharness.search.judge_run import ExampleResult, judge_example, run_example
from simharness.search.scenario_header import Header, header_of
from simharness.search.session_options import with_session_options
from simharness.simulator.checks.claims import default_claim
from simharness.simulator.plugins.overrides import option_warnings
from simharness.simulator.scenario_files.env_files import env_file_notes
from simharness.simulator.scenario_files.loader import load
from simharness.simulator.scenario_files.requirements import unmet_requirements
from simharness.stateful.machine import SimulationMachine
from simharness.support.errors import RefusedError, UnavailableError
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable


class ScenarioFailed(Exception):  # noqa: N818  # named like the outcome it reports
    """A scenario does not give the result that its header expects. `failure` is that of its run, if it has one."""

    def __init__(self, text: str, failure: Failure | None) -> None:
        super().__init__(text)
        self.failure = failure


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

    @watching_sources()
    def runtest(self) -> None:
        """Load, run, judge."""
        if reason := unmet_requirements(self.header.requires):
            raise UnavailableError(reason)
        now = session_options.current()
        loaded = load(self.path, now.kinds, reconfigure=with_session_options)
        by_file = [line for line in option_warnings(loaded.scenario) if line not in now.options.overrides.warnings()]
        for note in (*env_file_notes(loaded.scenario), *by_file):
            self.warn(pytest.PytestWarning(note))
        example, reports = run_example(loaded.scenario, now.kinds), Reports(now)

        def report_early(first: ExampleResult) -> None:
            """Write the report of a service test at once, because its second run takes seconds."""
            if loaded.scenario.test and first.failure and self._wrong(first):
                now.observer.announce(f"{self.name} failed; {reports.save(first.failure).files}")

        result = judge_example(example, now.kinds, twice=now.options.twice, test_id=self.nodeid, between=report_early)
        wrong = self._wrong(result)
        if wrong is not None:
            raise ScenarioFailed(self._explain(wrong, result, reports), result.failure)
        if self.header.expected == "fail-until-fix":
            pytest.xfail(f"reproduces: {self.header.reproduces}")

    def _wrong(self, result: ExampleResult) -> str | None:
        """Return how the run contradicts the header, or None."""
        verdicts, counted = result.verdicts, result.counters[self.header.counter or ""]
        if result.outcome == "Diverged":
            return "two runs of it differ"
        if self.header.expected == "fail-until-fix":
            return self._wrong_failure(result)
        if result.outcome == "Abort":
            return "its run is aborted"
        if self.header.expected == "sensitivity-study":
            return None if counted else f"counter {self.header.counter} is zero: the study shows nothing"
        if not (verdicts or self.header.failure.startswith("abort ")):  # the file of an abort needs no assertion
            return "it has no assertions, so nothing was judged"
        others = [verdict for verdict in verdicts if verdict.outcome != "Pass"]
        return f"{len(others)} of {len(verdicts)} verdicts are not Pass" if others else None

    def _wrong_failure(self, result: ExampleResult) -> str | None:
        """Return why a run does not show the known bug of its file, or None (ruling S26)."""
        if result.outcome == "Inconclusive":
            return "a verdict is Inconclusive, so the run shows neither the bug nor its fix"
        if result.failure is None:
            return "no verdict is Fail. If the bug is fixed, change the line to `# expected: pass-now`"
        label, recorded = printable(result.failure.label).strip(), self.header.failure
        if label == recorded or (not recorded and result.outcome == "Fail"):
            return None
        wrong = f"its failure differs from `{recorded}`" if recorded else "its run is aborted"
        return f"{wrong}. If this is the known bug, write `# failure: {label}` in the header"

    def _explain(self, wrong: str, result: ExampleResult, reports: Reports) -> str:
        now = session_options.current()
        lines = [f"{self.path}", f"expected: {self.header.expected}; {wrong}"]
        for verdict in result.verdicts:
            note = f": {printable(verdict.note)}" if verdict.note and verdict.outcome == "Inconclusive" else ""
            lines.append(
                f"  {verdict.outcome:12} {verdict.name} {default_claim(verdict.parameters) or verdict.kind}{note}"
            )
        if (failure := result.failure) is not None:
            saved = reports.save(failure)
            lines += ["", saved.text(now), saved.files]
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


def is_uncollected_property(obj: object, collector: pytest.Collector) -> bool:
    """Tell whether a member of a test module is a property that the module defines, and pytest would not run by itself.

    A base class without scenarios or without a claim is none. Nor is a class with a leading underscore, or with `__test__ = False`.
    """
    if not (issubclass(type(obj), type) and issubclass(obj, SimulationMachine)):  # type: ignore[arg-type]  # checked: it is a class
        return False
    machine: Any = obj
    module: Any = collector.getparent(pytest.Module)
    if machine.__module__ != module.obj.__name__ or machine.__name__.startswith("_"):
        return False
    has_claim = machine.assertions or machine._own_claims()  # noqa: SLF001  # no API for users
    is_base = machine.__subclasses__() and not (hasattr(machine, "scenarios") and has_claim)
    tests = [value for value in module.obj.__dict__.values() if issubclass(type(value), type)]
    return (
        machine.__dict__.get("__test__", True)
        and not is_base
        and not any(issubclass(test, machine.TestCase) for test in tests)
    )


def collector_of(machine: type[SimulationMachine], parent: pytest.Collector, name: str) -> pytest.Collector:
    """Return the collector of a property's `TestCase`, under the name of the property and with its markers."""
    made = parent.ihook.pytest_pycollect_makeitem(collector=parent, name=name, obj=machine.TestCase)
    # The hook may return one node or a list. The wrapper of pytest-asyncio always makes a list.
    collector: pytest.Class = made[0] if isinstance(made, list) else made
    collector.obj = machine.TestCase
    collector.own_markers += [mark for owner in machine.__mro__ for mark in owner.__dict__.get("pytestmark", ())]
    return collector


def refusal_of(machine: type[SimulationMachine]) -> str | None:
    """Return why a machine is invalid, with the place of its definition, or None."""
    name = machine.__qualname__
    if getattr(machine, "scenarios", None) is None:
        return f"{_place(machine)}: {name} has no peers: set `scenarios` to a strategy of base scenarios"
    for counter in machine.requires or ():
        try:
            check_counter(counter, file=_place(machine), field=f"{name}.requires")
        except RefusedError as error:
            return str(error)
    return None


def definition_of(machine: type[SimulationMachine]) -> tuple[str, int]:
    """Return the file and the line that define a property."""
    try:
        return inspect.getsourcefile(machine) or machine.__module__, inspect.getsourcelines(machine)[1]
    except (OSError, TypeError):  # it was made at run time
        return machine.__module__, 1


def _place(machine: type[SimulationMachine]) -> str:
    return "{}:{}".format(*definition_of(machine))
