"""Turn the assertions that a program makes with an Antithesis SDK into failures and goals.

A false `always` or a reached `unreachable` is a *violation*, and becomes a `ProgramFailed` event, as does
an unreadable record. An assertion that must hold at least once, such as `sometimes` or `always`, becomes
a `ProgramGoal` event.

An SDK writes a record when an assertion first holds in a process, and when it first fails. An
instrumented program also begins with a *catalog*: a record with `hit` false for each assertion.
Python has no such build step, so `declared_goals` reads its source instead.
"""

import ast
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from simharness.processes.host.origins import Origins
from simharness.processes.shared.env_files import variables_of
from simharness.processes.shared.program_events import IS_VIOLATION, PROGRAM_GOAL
from simharness.processes.shared.sdk_output import ASSERTION_KEY, SDK_RECORD, SDK_VARIABLE
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.support.errors import InputError
from simharness.support.raised import Raised
from simharness.support.safe_repr import printable

_GOAL_FUNCTION: Final = re.compile(r"(reachable|sometimes)(_all|_(greater|less)_than(_or_equal_to)?)?")
"""Group 1 must equal `_Assertion.function`, so that a declared goal and the reached one have the same name."""


class _Location(msgspec.Struct):
    file: str = ""
    function: str = ""
    begin_line: int = 0


class _Assertion(msgspec.Struct):
    """The fields of a record that all SDKs write."""

    assert_type: Literal["always", "sometimes", "reachability"]
    message: str
    hit: bool
    must_hit: bool
    condition: Any
    """Python's SDK writes whatever the program has passed, such as a length."""
    location: _Location = msgspec.field(default_factory=_Location)
    details: Any = None

    @property
    def function(self) -> str:
        """The name of the SDK's function, as Python spells it."""
        if self.assert_type == "reachability":
            return "reachable" if self.must_hit else "unreachable"
        if self.assert_type == "always" and not self.must_hit:
            return "always_or_unreachable"
        return self.assert_type

    @property
    def is_violated(self) -> bool:
        """Whether this record fails the run."""
        if self.function == "unreachable":
            return self.hit
        return self.hit and self.assert_type == "always" and not self.condition


def refuse_other_sdk_file(config: Mapping[str, Any], *, file: str) -> None:
    """Raise `InputError` if a peer's settings would send its assertions elsewhere."""
    if SDK_VARIABLE in variables_of(config):
        rule = "the simulator sets this variable, to check the program's assertions. Remove it from `env` or `env_file`"
        raise InputError(file=file, field=SDK_VARIABLE, rule=rule)


def interpret_sdk_records(events: Iterable[dict[str, Any]], origins: Origins) -> Iterator[dict[str, Any]]:
    """Yield `events`, with a failure or a goal in place of each record that is one."""
    for event in events:
        if event["kind"] != SDK_RECORD:
            yield event
            continue
        try:
            record = json.loads(event["text"], strict=False)  # C++ does not escape control characters
            if ASSERTION_KEY not in record:
                continue
            assertion = msgspec.convert(record[ASSERTION_KEY], _Assertion)
        except (ValueError, TypeError, RecursionError) as error:
            yield _failure("unreadable assertion", f"cannot read the assertion {event['text']}: {error}")
            continue
        if assertion.is_violated:
            yield _violation(assertion, origins)
        elif assertion.must_hit:
            is_reached = assertion.hit and (bool(assertion.condition) or assertion.function == "reachable")
            yield _goal(assertion.function, assertion.message, is_reached=is_reached)


def _call_text(function: str, message: str) -> str:
    return f"{function}({printable(json.dumps(message, ensure_ascii=False))})"


def _goal(function: str, message: str, *, is_reached: bool) -> dict[str, Any]:
    return {"kind": PROGRAM_GOAL, "goal": _call_text(function, message), "is_reached": is_reached}


def _violation(assertion: _Assertion, origins: Origins) -> dict[str, Any]:
    call = _call_text(assertion.function, assertion.message)
    error = f"{call} is reached" if assertion.function == "unreachable" else f"{call} is false"
    if assertion.details:
        error += f": {printable(json.dumps(assertion.details, ensure_ascii=False))}"
    location = assertion.location
    if not location.file:
        return _failure(call, error)
    code = origins.code_line(printable(location.file), location.begin_line, printable(location.function))
    # Use the layout of a Python traceback, from which the label of a saved failure takes its source line.
    frame = f'  File "{code.file}", line {code.line}, in {code.function}\n'
    if code.source:
        frame += f"    {code.source}\n"
    return _failure(f"{call} at {code.file}:{code.line}", error, traceback=frame + error)


def _failure(signature: str, error: str, traceback: str = "") -> dict[str, Any]:
    raised = Raised.of(AssertionError(error)).as_table()
    fields = {"error": error, "signature": signature, "traceback": traceback, "raised": raised}
    return {"kind": PROGRAM_FAILED, **fields, IS_VIOLATION: True}


def declared_goals(sources: Iterable[str]) -> Iterator[dict[str, Any]]:
    """Yield an unreached goal for each call of `sometimes` or `reachable` in the Python files among `sources`."""
    for path in sorted(sources):
        if path.endswith(".py") and Path(path).is_file():
            for function, message in _goal_calls(path, Path(path).stat().st_ctime_ns):
                yield _goal(function, message, is_reached=False)


@lru_cache(maxsize=16_384)
def _goal_calls(path: str, _changed_at_ns: int) -> list[tuple[str, str]]:
    """Guess the goals of a file from the names of the functions that it calls. Return their functions and messages.

    `_changed_at_ns` is only part of the cache key.
    """
    try:
        source = Path(path).read_bytes()
        if b"antithesis" not in source:
            return []
        tree = ast.parse(source)
    except (OSError, SyntaxError, ValueError):  # the program reports this if it imports the file
        return []
    goals = []
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call):
            continue
        name = ast.unparse(call.func).rpartition(".")[2]
        arguments = [*call.args, *[keyword.value for keyword in call.keywords]]
        strings = [node.value for node in arguments if isinstance(node, ast.Constant) and isinstance(node.value, str)]
        if strings and (match := _GOAL_FUNCTION.fullmatch(name)):
            goals.append((match[1], strings[-1]))  # only the details follow the message
    return goals
