"""The pytest nodes for scenario files, and the helpers that collect properties.

A scenario file is a TOML description of one simulated run. Its header comment says what to expect:

- `pass-now`: every assertion passes, and the run has tested something.
- `fail-until-fix`: the run shows a known bug, and pytest reports it as xfailed.
- `sensitivity-study`: the verdicts do not matter, but a named coverage counter must be non-zero.

A property is a subclass of `SimulationMachine`, and pytest runs it through its `TestCase` class.
`session_hooks.py` calls this module during collection.
"""

import inspect
from collections.abc import Iterator
from typing import Any

import pytest

from simharness.pytest_plugin.reports import Reports
from simharness.report.vacuity_text import why_file_is_vacuous
from simharness.search import session_options
from simharness.search.coverage.counters import check_counter
from simharness.search.failures import Failure
from simharness.search.judge_run import ExampleResult, judge_example, run_example
from simharness.search.scenario_header import UNDECIDED_REPLAY, Header, header_of
from simharness.search.session_options import with_session_options
from simharness.simulator.checks.claims import default_claim
from simharness.simulator.plugins.overrides import option_warnings
from simharness.simulator.scenario_files.loader import load
from simharness.simulator.scenario_files.requirements import unmet_requirements
from simharness.stateful.machine import SimulationMachine
from simharness.support.errors import RefusedError, UnavailableError
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable


class ScenarioFailed(Exception):  # noqa: N818  # named like the outcome it reports
    """A run contradicts its file's header. `failure` is None if the run itself did not fail."""

    def __init__(self, text: str, failure: Failure | None) -> None:
        super().__init__(text)
        self.failure = failure


class ScenarioFile(pytest.File):
    """One scenario file; it holds one test."""

    def collect(self) -> Iterator[pytest.Item]:
        """Yield the file's test. Only the header is parsed at this point."""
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
        """Run the scenario, and raise `ScenarioFailed` if the result contradicts the header."""
        if reason := unmet_requirements(self.header.requires):
            raise UnavailableError(reason)
        session = session_options.current()
        loaded = load(self.path, session.kinds, reconfigure=with_session_options)
        scenario = loaded.scenario
        changes = loaded.changed_inputs()
        # Warnings about command-line options are printed once, in the session summary.
        session_warnings = session.options.overrides.warnings()
        file_warnings = [line for line in option_warnings(scenario) if line not in session_warnings]
        for note in (*changes, *file_warnings):
            self.warn(pytest.PytestWarning(note))
        example = run_example(scenario, session.kinds)
        reports = Reports(session)

        def report_early(first_run: ExampleResult) -> None:
            """Write the report of a service test at once, because its confirming run takes seconds."""
            if scenario.test and first_run.failure and self._find_mismatch(first_run):
                session.observer.announce(f"{self.name} failed; {reports.save(first_run.failure).files}")

        result = judge_example(
            example, session.kinds, twice=session.options.twice, test_id=self.nodeid, between=report_early
        )
        mismatch = self._find_mismatch(result)
        if result.verdicts and result.outcome == "Pass" and self.header.expected != "sensitivity-study":
            reasons = why_file_is_vacuous(example.run, self.header.effects, result.counters, session.kinds)
            if reasons:
                mismatch = f"the run is Inconclusive: {'; '.join(reasons)}"
        if mismatch is not None:
            mismatch = "; ".join([*changes, mismatch])  # first, because a change may be the cause
            raise ScenarioFailed(self._report_mismatch(mismatch, result, reports), result.failure)
        if self.header.expected == "fail-until-fix":
            pytest.xfail(f"reproduces: {self.header.reproduces}")

    def _find_mismatch(self, result: ExampleResult) -> str | None:
        """Return how the run contradicts the header, or None."""
        if result.outcome == "Diverged":
            return "two runs of it differ"
        if self.header.expected == "fail-until-fix":
            return self._find_known_bug_mismatch(result)
        if result.outcome == "Abort":
            return "its run is aborted"
        if self.header.expected == "sensitivity-study":
            count = result.counters[self.header.counter or ""]
            return None if count else f"counter {self.header.counter} is zero: the study shows nothing"

        verdicts = result.verdicts
        # A regression test for an abort needs no assertions: reaching the end is the test.
        if not verdicts and not self.header.failure.startswith("abort "):
            return "it has no assertions, so nothing was judged"
        not_passed = sum(verdict.outcome != "Pass" for verdict in verdicts)
        return f"{not_passed} of {len(verdicts)} verdicts are not Pass" if not_passed else None

    def _find_known_bug_mismatch(self, result: ExampleResult) -> str | None:
        """Return why the run of a `fail-until-fix` file does not show its known bug, or None.

        The header's `# failure:` line names the bug. Without that line any Fail matches, but no abort.
        """
        if result.outcome == "Inconclusive":
            return UNDECIDED_REPLAY
        if result.failure is None:
            return "no verdict is Fail. If the bug is fixed, change the line to `# expected: pass-now`"
        label = printable(result.failure.label).strip()
        recorded = self.header.failure
        if label == recorded or (not recorded and result.outcome == "Fail"):
            return None
        mismatch = f"its failure differs from `{recorded}`" if recorded else "its run is aborted"
        return f"{mismatch}. If this is the known bug, write `# failure: {label}` in the header"

    def _report_mismatch(self, mismatch: str, result: ExampleResult, reports: Reports) -> str:
        """Save the run's failure, if any, and return the message that pytest shows."""
        lines = [f"{self.path}", f"expected: {self.header.expected}; {mismatch}"]
        for verdict in result.verdicts:
            note = f": {printable(str(verdict.note))}" if verdict.outcome == "Inconclusive" else ""
            claim = default_claim(verdict.parameters) or verdict.kind
            lines.append(f"  {verdict.outcome:12} {verdict.name} {claim}{note}")
        if result.failure is not None:
            saved = reports.save(result.failure)
            lines += ["", saved.text(session_options.current()), saved.files]
        return "\n".join(lines)

    def repr_failure(self, excinfo: pytest.ExceptionInfo[BaseException], style: Any = None) -> Any:
        """Describe the failure. A mismatch with the header and invalid input get no traceback."""
        if isinstance(excinfo.value, ScenarioFailed | RefusedError):
            return str(excinfo.value)
        return super().repr_failure(excinfo, style)

    def reportinfo(self) -> tuple[Any, int, str]:
        """Return the location of the scenario."""
        return self.path, 0, f"scenario: {self.name}"


class RefusedMachine(pytest.Collector):
    """Stands in for an invalid property, so that pytest reports `reason` as a collection error."""

    reason = ""

    def collect(self) -> Iterator[pytest.Item]:
        """Raise the error of the machine."""
        raise self.CollectError(self.reason)


def is_uncollected_property(obj: object, collector: pytest.Collector) -> bool:
    """Return whether `obj` is a runnable property whose module defines it but exports no `TestCase`."""
    if not (issubclass(type(obj), type) and issubclass(obj, SimulationMachine)):  # type: ignore[arg-type]  # checked: it is a class
        return False
    machine: Any = obj
    module: Any = collector.getparent(pytest.Module)
    if machine.__module__ != module.obj.__name__ or machine.__name__.startswith("_"):
        return False
    if not machine.__dict__.get("__test__", True):
        return False

    has_claim = machine.assertions or machine._own_claims()  # noqa: SLF001  # no API for users
    is_complete = hasattr(machine, "scenarios") and has_claim
    if machine.__subclasses__() and not is_complete:  # an abstract base class
        return False
    classes = [value for value in module.obj.__dict__.values() if issubclass(type(value), type)]
    return not any(issubclass(cls, machine.TestCase) for cls in classes)


def make_property_collector(machine: type[SimulationMachine], parent: pytest.Collector, name: str) -> pytest.Collector:
    """Return the collector of a property's `TestCase`, under the name of the property and with its markers."""
    nodes = parent.ihook.pytest_pycollect_makeitem(collector=parent, name=name, obj=machine.TestCase)
    # The hook may return one node or a list. The wrapper of pytest-asyncio always makes a list.
    collector: pytest.Class = nodes[0] if isinstance(nodes, list) else nodes
    collector.obj = machine.TestCase
    collector.own_markers += [mark for owner in machine.__mro__ for mark in owner.__dict__.get("pytestmark", ())]
    return collector


def why_invalid(machine: type[SimulationMachine]) -> str | None:
    """Return why a machine is invalid, with the place of its definition, or None."""
    name = machine.__qualname__
    if getattr(machine, "scenarios", None) is None:
        return f"{_format_location(machine)}: {name} has no peers: set `scenarios` to a strategy of base scenarios"
    for counter in machine.requires or ():
        try:
            check_counter(counter, file=_format_location(machine), field=f"{name}.requires")
        except RefusedError as error:
            return str(error)
    return None


def definition_of(machine: type[SimulationMachine]) -> tuple[str, int]:
    """Return the file and the line that define a property."""
    try:
        return inspect.getsourcefile(machine) or machine.__module__, inspect.getsourcelines(machine)[1]
    except (OSError, TypeError):  # a class created at run time has no source
        return machine.__module__, 1


def _format_location(machine: type[SimulationMachine]) -> str:
    file, line = definition_of(machine)
    return f"{file}:{line}"
