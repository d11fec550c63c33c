"""Record a program's failures as `ProgramFailed` or `ProgramErrorTolerated` events.

Detectors such as `unhandled.py`, `logged_errors.py` and `deadlocks.py` all report here. Terms:

- A *signature*, such as `KeyError at shop.py:12`, identifies a failure across runs.
- A failure is *tolerated* if the setting `tolerate` names its class or signature. A failed `assert` must be
  named itself, because a base class such as `Exception` is meant for other errors.
- A *symptom* marks an error that an outage can cause, such as a lost connection. It is recorded
  as a failure, but a service test may *excuse* it later if a matching fault was injected.
- An error is *held* if a task or future still had it, unread, when the program was stopped. After
  the end of the run, the program runs on without a network to show whether it handles the error.
"""

import asyncio
import traceback
from collections.abc import Callable, Sequence
from typing import ClassVar, Final

from simharness.processes.guest.error_marks import ErrorMark, add_mark, has_mark
from simharness.processes.guest.outage_errors import is_refusal, mistakes_in, symptom_of, unknown_class
from simharness.processes.shared import frames
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.exits import ExitCause
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.processes.shared.program_events import (
    IS_EXIT,
    IS_REFUSAL,
    PROGRAM_WORKER,
    Excuse,
    Symptom,
    WorkerState,
    symptom_field,
)
from simharness.simulator.hosts.external import IS_WORKLOAD_VERDICT, PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED
from simharness.support.raised import Raised

_UNREAD_SUFFIX: Final = " (unread)"


class Failures:
    """Writes failures to the event log. A process has one instance, and records each error at most once.

    Several detectors may see the same exception, so we mark the exception object itself. `add_error`
    marks it RECORDED, which is final. `add_handled_error` marks it LISTED, and such an error can
    still become a failure if it is raised again.

    The log *closes* when the program runs on after the end of the run. It then drops everything but
    held errors and the fate of workers. `EventLog.text` strips addresses and machine-specific paths,
    and `EventLog.add` applies it to every field.
    """

    of_process: ClassVar["Failures"]
    """The instance of this process."""

    def __init__(self, log: EventLog) -> None:
        Failures.of_process = self
        self._log = log
        self.tolerate: Sequence[str] = ()
        """The setting `tolerate`: names of exception classes, signatures, and `deadlock`."""
        self.is_test = False
        """Whether this is the test peer of a service test. Nothing tolerates its verdict."""
        self.after_error: Callable[[BaseException, str], None] = lambda _error, _signature: None
        """Called with each recorded error and the signature in its event, while its frames still have their variables."""

    def mark_held(self, error: BaseException) -> None:
        """Mark an unread error as held, unless it arose after the end of the run."""
        if not self._log.is_closed:
            add_mark(error, ErrorMark.HELD)

    def add_error(
        self,
        error: BaseException,
        context: str = "",
        *,
        at: Sequence[SourceLine] = (),
        tolerated: bool = False,
        ends_process: bool = False,
        if_excusable: Callable[[str], None] = lambda _signature: None,
    ) -> None:
        """Record an error that no code of the program handles, once.

        Args:
            error: The error.
            context: A line that says where it appeared, if its traceback does not.
            at: A substitute stack for an error without a traceback, or the line that started the failed task.
            tolerated: Tolerate the error regardless of the setting.
            ends_process: Whether the error has escaped from the main thread.
            if_excusable: Called with the signature if the error is a failure that an outage may excuse.
        """
        if has_mark(error, ErrorMark.RECORDED):
            return
        add_mark(error, ErrorMark.RECORDED)
        causes = _leaf_exceptions(error)
        # Each list narrows the previous one: not tolerated, and then not excusable by an outage either.
        has_ended_test = has_mark(error, ErrorMark.ENDED_TEST)
        fatal = [cause for cause in causes if has_ended_test or not self._tolerates(cause, at)]
        bugs = [cause for cause in fatal if _symptom(cause) is None]
        # An exception group is reported by its most serious member.
        cause = (bugs or fatal or causes)[0]
        is_failure = bool(fatal) and not tolerated
        is_held = _comes_from_held(error, set())
        signature = _signature(cause, at)
        if is_held:
            signature += _UNREAD_SUFFIX

        fields = _describe_error(error, cause, signature=signature, context=context, at=at)
        if is_failure:
            fields["raised"] = Raised.of(error).as_table()
            if ends_process:
                fields[IS_EXIT] = True
            if all(is_refusal(bug, ends_process=ends_process) for bug in bugs or fatal):
                fields[IS_REFUSAL] = True

        # After the end of the run, only the errors that the program held by then count.
        add_event = self._log.add_even_if_closed if is_held else self._log.add
        add_event(PROGRAM_FAILED if is_failure else PROGRAM_ERROR_TOLERATED, **fields)
        is_recorded = is_held or not self._log.is_closed
        if is_recorded and is_failure and not bugs:
            if_excusable(signature)
        self.after_error(cause, self._log.text(signature))

    def add_worker(self, state: WorkerState, signature: str) -> None:
        """Record what has become of a long-lived thread or task, after the error with this signature."""
        self._log.add_even_if_closed(PROGRAM_WORKER, state=state, signature=signature)

    def add_retried_status(self, status: int) -> None:
        """Record an HTTP status that made the test retry. It is not a failure, but the report lists it."""
        name = f"HTTP {status}"
        self._log.add(PROGRAM_ERROR_TOLERATED, error=name, signature=name, traceback="", excuse=Excuse.RETRIED)

    def add_verdict(self, summary: str, text: str, error: BaseException | None) -> None:
        """Record a test failure that pytest reported. Some have no exception, such as a strict `xfail`."""
        signature = self._log.text("Failed" if error is None else _signature(error, ()))
        self._log.add(PROGRAM_FAILED, error=summary, signature=signature, traceback=text, is_verdict=True)
        if error is not None:
            self.after_error(error, signature)

    def add_finding(self, signature: str, error: BaseException) -> None:
        """Record that a simharness check failed. `error` gives `xfail` a class to match and the debugger a frame."""
        raised = Raised.of(error).as_table()
        self._log.add(PROGRAM_FAILED, error=str(error), signature=signature, traceback="", raised=raised)
        self.after_error(error, self._log.text(signature))

    def add_handled_error(self, error: BaseException, excuse: Excuse, at: Sequence[SourceLine] = ()) -> None:
        """Record an error that was logged or retried, once. It is not a failure, but the report lists it."""
        if not has_mark(error, ErrorMark.RECORDED) and not has_mark(error, ErrorMark.LISTED):
            add_mark(error, ErrorMark.LISTED)
            summary = "".join(traceback.format_exception_only(error)).strip()
            signature = _signature(_leaf_exceptions(error)[0], at)
            text = _format_traceback(error, at)
            self._log.add(PROGRAM_ERROR_TOLERATED, error=summary, signature=signature, traceback=text, excuse=excuse)
            self.after_error(error, self._log.text(signature))

    def add_background_error(self, error: BaseException | None, context: str = "", **options: object) -> None:
        """Like `add_error`, for a thread, task or callback. Cancellation and `sys.exit(0)` are normal ends there."""
        is_exit = isinstance(error, SystemExit) and not error.code
        if isinstance(error, BaseException) and not is_exit and not isinstance(error, asyncio.CancelledError):
            self.add_error(error, context, **options)  # type: ignore[arg-type]  # the options are those of `add_error`

    def add(self, name: str, summary: str, *, at: SourceLine | None = None, details: str = "") -> None:
        """Record a failure that is not an exception. `name` is what the setting `tolerate` calls it."""
        signature = self._log.text(name if at is None else f"{name} at {at}")
        kind = PROGRAM_ERROR_TOLERATED if name in self.tolerate or signature in self.tolerate else PROGRAM_FAILED
        text = f"{summary}\n{details}" if details else ""
        self._log.add(kind, error=summary, signature=signature, traceback=text, tolerate=name)

    def _tolerates(self, error: BaseException, at: Sequence[SourceLine]) -> bool:
        is_assertion = isinstance(error, AssertionError)
        is_from_library = any(line.origin is CodeOrigin.PACKAGE for line in frames.lines_of(error)[-1:])
        if is_assertion and self.is_test and not is_from_library:
            return False
        names = [self._log.text(_signature(error, at))]
        # Our own errors do not match by base class: a program that tolerates `OSError` for its
        # network must still learn of a call that is not simulated.
        is_simulator_error = type(error).__module__.startswith("simharness.")
        classes = (type(error),) if is_simulator_error else type(error).__mro__
        for kind in [kind for kind in classes if issubclass(kind, AssertionError) or not is_assertion]:
            package = kind.__module__.partition(".")[0]
            names += [kind.__name__, f"{package}.{kind.__name__}", f"{kind.__module__}.{kind.__qualname__}"]
        return any(name.removesuffix(_UNREAD_SUFFIX) in names for name in self.tolerate)


def _describe_error(
    error: BaseException, cause: BaseException, *, signature: str, context: str, at: Sequence[SourceLine]
) -> dict[str, object]:
    """Return the fields of an error's event. `cause` is the error itself, or the chosen member of a group.

    `tolerate` and `unknown_class` are values that the report can suggest for the settings `tolerate`
    and `outage_errors`.
    """
    heading = f"{context}\n" if context else ""
    fields: dict[str, object] = {
        "error": "".join(traceback.format_exception_only(error)).strip(),
        "signature": signature,
        "traceback": heading + _format_traceback(error, at),
        "tolerate": _signature(cause, at),  # suggesting the whole class could hide other errors
        **symptom_field(_symptom(cause)),
    }
    if class_name := unknown_class(cause):
        fields["unknown_class"] = class_name
    if has_mark(error, ErrorMark.ENDED_TEST):
        fields["ended_test"] = True
    if has_mark(error, ErrorMark.WORKLOAD_VERDICT):
        fields[IS_WORKLOAD_VERDICT] = True
    return fields


def _symptom(error: BaseException) -> Symptom | None:
    """Return the kind of outage that could have caused an error, or None if the error shows a bug."""
    cause = _behind_exit(error)
    return None if cause is None else symptom_of(cause)


def cause_of_exit(error: BaseException | None) -> ExitCause:
    """Describe why a process exits, given the error that it is handling, which may be the `SystemExit`."""
    cause = _behind_exit(error)
    if cause is None:
        return ExitCause()
    text = Failures.of_process._log.text(_format_traceback(cause, ()))
    return ExitCause(str(symptom_of(cause) or ""), bool(mistakes_in(cause)), text)


def _behind_exit(error: BaseException | None) -> BaseException | None:
    """Return the error in whose handler a `SystemExit` was raised. Return any other error itself."""
    while isinstance(error, SystemExit):
        error = error.__context__
    return error


def _comes_from_held(error: BaseException | None, visited: set[int]) -> bool:
    """Return whether an error is marked by `mark_held`, contains such an error, or was raised from one."""
    if error is None or id(error) in visited:
        return False
    visited.add(id(error))
    # Ignore `__context__`: a handler may retry, and fail only because the network is gone after the run.
    sources = (error.__cause__, *_leaf_exceptions(error))
    return has_mark(error, ErrorMark.HELD) or any(_comes_from_held(source, visited) for source in sources)


def _leaf_exceptions(error: BaseException) -> list[BaseException]:
    """Return the errors of a group, or the error itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in _leaf_exceptions(member)]
    return [error]


def _starting_lines(error: BaseException, at: Sequence[SourceLine]) -> list[SourceLine]:
    """Return the line that has started the failed code, if the traceback has only lines of the standard library."""
    lines = frames.lines_of(error)
    if not lines or frames.nearest(lines).origin < CodeOrigin.STANDARD_LIBRARY:
        return []
    return [line for line in at if line.origin < CodeOrigin.STANDARD_LIBRARY]


def _signature(error: BaseException, at: Sequence[SourceLine]) -> str:
    stack = [*_starting_lines(error, at), *frames.lines_of(error)] or at
    name = type(error).__name__
    return f"{name} at {frames.failing_line(stack)}" if stack else name


def _format_traceback(error: BaseException, at: Sequence[SourceLine]) -> str:
    """Return the traceback of an error, without the frames of the simulator at its start."""
    described = traceback.TracebackException.from_exception(error)
    if not described.stack:
        described.stack = traceback.StackSummary.from_list([(*line, None) for line in at])
    while described.stack and SourceLine(described.stack[0].filename, 0, "").origin is CodeOrigin.SIMULATOR:
        del described.stack[0]
    described.stack[:0] = traceback.StackSummary.from_list([(*line, None) for line in _starting_lines(error, at)])
    return "".join(described.format())
