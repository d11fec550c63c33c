"""Withdraws the Pass of a service test if a fixture's teardown, or a hook of the project, checks something.

Fixtures run in pytest's process, while a service test runs in a simulated machine (its peer). A
teardown check, such as "no errors were logged", therefore sees nothing of the test and always
passes. Most teardowns only clean up, though, and must stay allowed.

To tell the two apart, we trace which of the project's functions a teardown calls, and look for
assertions in their source. Reading only the fixture would miss helpers, methods and finalizers.

A hook such as `pytest_runtest_makereport` is just as blind. It calls its check only if it has seen
a problem, so we read all the project's functions that it names.
"""

import ast
import inspect
import sys
from collections.abc import Generator
from contextlib import suppress
from types import CodeType, FrameType
from typing import Any

import pytest

from simharness.processes.shared.frames import SourceLine, set_project
from simharness.pytest_plugin.session_state import RECORDS_ATTRIBUTE, WITHDRAWN_ATTRIBUTE
from simharness.services.pytest_plugin.settings import is_service_test
from simharness.services.soft_assertions import project_functions_used_by, verdict_plugin_among
from simharness.support.project import VERDICT_HOOKS, project_packages


class TeardownChecks:
    """The plugin that watches the teardown of each fixture that a service test has used, whatever its scope."""

    def __init__(self) -> None:
        self._active: dict[str, list[_Teardown]] = {}
        """The fixtures that are set up, by name. A fixture and its override share a name."""
        self._refused: list[tuple[pytest.TestReport, str]] = []
        """The passed tests that were refused since the last report, each with the reason."""

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: "pytest.FixtureDef[object]") -> Generator[None, object, object]:
        """Trace the fixture's teardown by adding a finalizer on either side of its own finalizers."""
        teardown = _Teardown(fixturedef, self._refused)
        active = self._active.setdefault(fixturedef.argname, [])
        active.append(teardown)
        # Finalizers run in reverse order, so `end` is added first and `begin` last.
        fixturedef.addfinalizer(lambda: active.remove(teardown))
        fixturedef.addfinalizer(teardown.end)
        value = yield
        fixturedef.addfinalizer(teardown.begin)
        return value

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Refuse a service test to which a checking hook of the project applies."""
        if is_service_test(item) and (check := _check_in_hooks(item)):
            reason = (
                f"{check}, but cannot see what the test does in its peer. Move the check into the test, "
                "or the hook into a conftest.py that is not above any service test"
            )
            pytest.fail(reason, pytrace=False)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Link a passed service test to its fixtures, and publish any pending refusals."""
        report = yield
        if call.when == "call" and call.excinfo is None and is_service_test(item):
            for name in getattr(item, "fixturenames", ()):
                for teardown in self._active.get(name, ()):
                    teardown.passed_tests.append(report)
        if self._refused:
            setattr(report, WITHDRAWN_ATTRIBUTE, {passed.nodeid: reason for passed, reason in self._refused})
            for passed, _ in self._refused:
                _remove_pages(passed, item.config)
            self._refused.clear()
        return report


def _check_in_hooks(item: pytest.Item) -> str | None:
    """Describe a hook of the project that can fail a test, if one applies to this test."""
    set_project(project_packages())
    for name in VERDICT_HOOKS:
        for hook in getattr(item.ihook, name).get_hookimpls():
            code = getattr(hook.function, "__code__", None)
            is_ours = getattr(hook.function, "__module__", "").startswith("simharness.")
            if code is None or is_ours or not SourceLine(code.co_filename, 0, "").is_own:
                continue
            for function in project_functions_used_by(hook.function):
                if location := _find_check(function.__code__, 0):
                    return f"the hook {name} checks tests ({location})"
    return None


def _remove_pages(report: pytest.TestReport, config: pytest.Config) -> None:
    """Delete a test's HTML pages, which still show its Pass."""
    for record in getattr(report, RECORDS_ATTRIBUTE, ()):
        if record["page"]:
            with suppress(OSError):
                config.invocation_params.dir.joinpath(record["page"]).unlink()


class _Teardown:
    """Traces one fixture's teardown from `begin` to `end`, if a passed service test has used it.

    If `end` finds a check, it appends those tests to the plugin's `refused` list and fails the teardown.
    """

    def __init__(self, fixturedef: "pytest.FixtureDef[object]", refused: list[tuple[pytest.TestReport, str]]) -> None:
        self._fixture_name = fixturedef.argname
        self._refused = refused
        self.passed_tests: list[pytest.TestReport] = []
        """The reports of the passed service tests that used the fixture."""
        self._entry_lines: dict[CodeType, int] = {}
        """The line at which each project function was entered. A generator resumes at its `yield`,
        so assertions in a fixture's setup are not counted."""
        self._called_modules: list[str] = []
        """The library modules that project code called directly."""
        self._previous_tracer: Any = None

    def begin(self) -> None:
        if self.passed_tests:
            set_project(project_packages())
            self._previous_tracer = sys.gettrace()
            sys.settrace(self._on_call)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> None:
        if _is_project_code(frame):
            self._entry_lines.setdefault(frame.f_code, frame.f_lineno)
        elif frame.f_back is not None and _is_project_code(frame.f_back):
            self._called_modules.append(frame.f_globals.get("__name__", ""))

    def end(self) -> None:
        if not self.passed_tests:
            return
        sys.settrace(self._previous_tracer)
        if check := self._describe_check():
            reason = (
                f"the fixture {self._fixture_name} checks at teardown ({check}), but cannot see what the test does "
                "in its peer. Move the check into the test, or override the fixture in the test's module"
            )
            self._refused.extend((report, reason) for report in self.passed_tests)
            pytest.fail(f"{self.passed_tests[-1].head_line}: {reason}", pytrace=False)

    def _describe_check(self) -> str | None:
        """Return the location of a check in the traced code, or the assertion plugin that it called."""
        for code, entry_line in self._entry_lines.items():
            if location := _find_check(code, entry_line):
                return location
        if not self._called_modules:
            return None
        return verdict_plugin_among(self._called_modules) or None


def _is_project_code(frame: FrameType) -> bool:
    is_simharness = frame.f_globals.get("__name__", "").startswith("simharness.")
    return not is_simharness and SourceLine(frame.f_code.co_filename, 0, "").is_own


def _find_check(code: CodeType, first_line: int) -> str | None:
    """Return `file:line` of a check in a function, at or after `first_line`."""
    try:
        file_lines, _ = inspect.findsource(code)
        tree = ast.parse("".join(file_lines))
    except (OSError, SyntaxError):  # generated code, such as that of a dataclass
        return None
    lines = {line for _, _, line in code.co_lines() if line is not None and line >= first_line}
    for node in ast.walk(tree):
        if (
            isinstance(node, ast.Assert | ast.Raise | ast.Call | ast.Assign)
            and node.lineno in lines
            and _is_check(node)
        ):
            return f"{code.co_filename}:{node.lineno}"
    return None


def _is_check(node: ast.Assert | ast.Raise | ast.Call | ast.Assign) -> bool:
    if isinstance(node, ast.Assign):  # how a hook fails a test
        return ast.unparse(node.targets[0]).endswith(".outcome") and "'failed'" in ast.unparse(node.value)
    if isinstance(node, ast.Call):  # such as `pytest.fail` or `mock.assert_not_called`
        name = ast.unparse(node.func).rpartition(".")[2]
        return name in ("fail", "force_exception") or name.startswith(("assert", "verify"))
    if isinstance(node, ast.Raise):
        return node.exc is not None  # a bare `raise` only passes an error on
    return True
