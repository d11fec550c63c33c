"""Refuses a fixture of a service test that checks something at teardown (ruling SV8).

Fixtures run in pytest's process, and the test runs in its peer. So such a check sees nothing of the test, and always passes.
Most teardowns only clean up, and must stay allowed. To tell the two apart, a trace function lists the project's functions that a
teardown calls. Unlike the source of the fixture, that list includes helpers, methods and finalizers.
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
from simharness.pytest_plugin.session_state import REFUSED, REPORTED, service_test_of
from simharness.services.soft_assertions import verdict_plugin_among
from simharness.support.project import project_packages


class TeardownChecks:
    """The plugin that watches the teardown of each fixture that a service test has used, whatever its scope."""

    def __init__(self) -> None:
        self._active: dict[str, list[_Teardown]] = {}
        """The fixtures that are set up, by name. One may override another."""
        self._refused: list[tuple[pytest.TestReport, str]] = []
        """The passed tests that were refused since the last report, each with the reason."""

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: "pytest.FixtureDef[object]") -> Generator[None, object, object]:
        """Enclose the finalizers of a fixture, which run in reverse order."""
        teardown, active = _Teardown(fixturedef, self._refused), self._active.setdefault(fixturedef.argname, [])
        active.append(teardown)
        fixturedef.addfinalizer(lambda: active.remove(teardown))
        fixturedef.addfinalizer(teardown.end)
        value = yield
        fixturedef.addfinalizer(teardown.begin)
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Note the fixtures of a service test that has passed. After a refusal, withdraw the Pass and the page that shows it."""
        report = yield
        if call.when == "call" and call.excinfo is None and service_test_of(getattr(item, "function", None)):
            for name in getattr(item, "fixturenames", ()):
                for teardown in self._active.get(name, ()):
                    teardown.passed.append(report)
        if self._refused:
            setattr(report, REFUSED, {passed.nodeid: reason for passed, reason in self._refused})
            pages = [record["page"] for passed, _ in self._refused for record in getattr(passed, REPORTED, ())]
            for page in filter(None, pages):
                with suppress(OSError):
                    item.config.invocation_params.dir.joinpath(page).unlink()
            self._refused.clear()
        return report


class _Teardown:
    def __init__(self, fixturedef: "pytest.FixtureDef[object]", refused: list[tuple[pytest.TestReport, str]]) -> None:
        self._fixture, self._refused = fixturedef.argname, refused
        self.passed: list[pytest.TestReport] = []
        self._first_lines: dict[CodeType, int] = {}
        """The line at which each function has begun. A generator resumes at its `yield`."""
        self._modules: list[str] = []
        self._tracer: Any = None

    def begin(self) -> None:
        if self.passed:
            set_project(project_packages())
            self._tracer = sys.gettrace()
            sys.settrace(self._on_call)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> None:
        if _is_own(frame):
            self._first_lines.setdefault(frame.f_code, frame.f_lineno)
        elif frame.f_back is not None and _is_own(frame.f_back):
            self._modules.append(frame.f_globals.get("__name__", ""))

    def end(self) -> None:
        if not self.passed:
            return
        sys.settrace(self._tracer)
        places = [place for code, line in self._first_lines.items() if (place := _find_check(code, line))]
        if check := places[0] if places else self._modules and verdict_plugin_among(self._modules):
            reason = (
                f"the fixture {self._fixture} checks at teardown ({check}), but cannot see what the test does "
                "in its peer. Move the check into the test, or override the fixture in the test's module"
            )
            self._refused.extend((report, reason) for report in self.passed)
            pytest.fail(f"{self.passed[-1].head_line}: {reason}", pytrace=False)


def _is_own(frame: FrameType) -> bool:
    is_ours = frame.f_globals.get("__name__", "").startswith("simharness.")
    return not is_ours and SourceLine(frame.f_code.co_filename, 0, "").is_own


def _find_check(code: CodeType, first_line: int) -> str:
    """Return the place of an `assert`, a `raise`, or a call such as `pytest.fail`, from a line of a function on."""
    try:
        tree = ast.parse("".join(inspect.findsource(code)[0]))
    except (OSError, SyntaxError):  # generated code, such as that of a dataclass
        return ""
    lines = {line for _, _, line in code.co_lines() if line is not None and line >= first_line}
    for node in ast.walk(tree):
        if isinstance(node, ast.Assert | ast.Raise | ast.Call) and node.lineno in lines:
            if isinstance(node, ast.Call):
                name = ast.unparse(node.func).rpartition(".")[2]
                is_check = name == "fail" or name.startswith("assert")
            else:
                is_check = isinstance(node, ast.Assert) or node.exc is not None
            if is_check:
                return f"{code.co_filename}:{node.lineno}"
    return ""
