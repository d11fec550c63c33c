"""The main program of the test peer, the simulated process in which the test function runs.

It asks the orchestrator which test to run, imports the test's module, starts the services and calls
the system's `prepare` function. Only then does it fetch the arguments and call the test. Everything
before that point is independent of the example, so examples can share it as a snapshot.

There are three outcomes. A test that returns records `TestReturned`. An error ends this program,
which fails the run. A *rejection*, such as a skip or a failed `assume`, records `TestRejected` and
leaves the example without a verdict.
"""

import ast
import asyncio
import atexit
import importlib
import importlib.abc
import importlib.machinery
import inspect
import random
import sys
import threading
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from types import CodeType, ModuleType
from typing import Any

from _pytest.assertion.rewrite import rewrite_asserts  # pytest has no public way to rewrite outside a session
from hypothesis.configuration import set_hypothesis_home_dir

from simharness.processes.guest.error_marks import ErrorMark, add_mark
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import before
from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.shared.service_events import TEST_BEGAN, TEST_IMPORTED, TEST_REJECTED, Rejection
from simharness.search.draws._hypothesis import replayed_draws
from simharness.services.guest.peer_channel import call, ignore_mocks, record, record_return
from simharness.services.guest.rejections import NothingToJudge, rejection_of
from simharness.services.guest.world import World
from simharness.services.shared.service_table import INNER_SESSION, ServiceTestDecl
from simharness.services.shared.world_requests import BeginExample, ExampleInputs, GetTest
from simharness.support.plain_values import decode
from simharness.support.run_context.checker_results import CheckerResults, current_results


class _RewritingLoader(importlib.machinery.SourceFileLoader):
    """Rewrites `assert` statements as pytest does, so that their messages have the values."""

    def get_code(self, fullname: str) -> CodeType:
        source = self.get_data(self.get_filename(fullname))
        tree = ast.parse(source, self.path)
        rewrite_asserts(tree, source, self.path)
        return compile(tree, self.path, "exec", dont_inherit=True)


class _RewritingFinder(importlib.abc.MetaPathFinder):
    """Applies `_RewritingLoader` to the test module only."""

    def __init__(self, module: str) -> None:
        self._module = module

    def find_spec(self, fullname: str, path: Any = None, _target: object = None) -> Any:
        spec = importlib.machinery.PathFinder.find_spec(fullname, path) if fullname == self._module else None
        if spec is not None and spec.origin is not None:
            spec.loader = _RewritingLoader(fullname, spec.origin)
        return spec


def _import_rewritten(name: str) -> ModuleType:
    sys.meta_path.insert(0, _RewritingFinder(name))
    return importlib.import_module(name)


def _import_test(name: str, django_settings: str | None) -> ModuleType | None:
    """Return the module of the test, or None after rejecting the run."""
    loaded = set(sys.modules)
    with suppress(BaseException):  # the second attempt raises it again, unless the set-up was missing
        return _import_rewritten(name)
    from simharness.services.guest.module_setup import import_after_setup  # noqa: PLC0415  # few tests need it

    try:
        return import_after_setup(name, django_settings, loaded, _import_rewritten)
    except BaseException as error:  # noqa: BLE001  # a module may also exit or skip
        _reject(Rejection.NOT_IMPORTED, _describe_import_error(error))
        return None


def _describe_import_error(error: BaseException) -> str:
    """Describe an error together with the outermost module-level line that led to it."""
    for frame in traceback.extract_tb(error.__traceback__):
        if frame.name == "<module>":
            file_name = frame.filename.rpartition("/")[2]
            return f"{type(error).__name__} at {file_name}:{frame.lineno}: {error}"
    return f"{type(error).__name__}: {error}"


def _reject(cause: Rejection, reason: str = "", **extra_fields: object) -> None:
    record(TEST_REJECTED, cause=cause.value, reason=reason, **extra_fields)


def _await_if_needed(returned: Any, loop: asyncio.Runner) -> Any:
    return loop.run(returned) if inspect.iscoroutine(returned) else returned


def _signature_mismatch(
    function: Callable[..., Any], positional: Sequence[World], keywords: Mapping[str, str]
) -> str | None:
    """Return why a function does not accept these arguments, or None if it does."""
    try:
        inspect.signature(function, follow_wrapped=False).bind(*positional, **keywords)
    except TypeError as mismatch:
        return str(mismatch)
    return None


def _reject_for(rejection: tuple[Rejection, BaseException], world: World) -> None:
    world._check_forbidden_kinds()  # noqa: SLF001  # a rejection must not hide a violation
    world._raise_caught_verdict(may_reject=False)  # noqa: SLF001  # as above
    if violation := current_results().caught_violation:
        raise AssertionError(violation)
    cause, raised = rejection
    extra_fields = {"returncode": getattr(raised, "returncode", None)} if cause is Rejection.EXIT else {}
    _reject(cause, "" if cause is Rejection.ASSUME else str(raised), **extra_fields)


def _watch_threads(world: World) -> None:
    """Make a skip or a failed `assume` in any thread reject the example, as it does in the main thread."""
    report_error = threading.excepthook

    def on_error(failure: threading.ExceptHookArgs) -> None:
        if failure.exc_value is not None and (rejection := rejection_of(failure.exc_value)) is not None:
            # Python passes an error of this hook to `sys.excepthook`, so `world.never` can still fail the run.
            _reject_for(rejection, world)
        else:
            report_error(failure)

    threading.excepthook = on_error


class _GlobalRandom:
    """Reseeds the `random` module for each example, unless the user's code has seeded it.

    Otherwise, all examples that share a startup would get the same random numbers.
    """

    def __init__(self) -> None:
        self._is_user_seeded = False
        before(random, "seed", lambda a=None, *_, **__: self._on_seed(is_user_seeded=a is not None))
        before(random, "setstate", lambda *_, **__: self._on_seed(is_user_seeded=True))

    def _on_seed(self, *, is_user_seeded: bool) -> None:
        self._is_user_seeded = is_user_seeded

    def begin_example(self) -> None:
        if not self._is_user_seeded:
            random.seed()  # from the random bytes of the system, which now depend on the example


def _report_return(results: CheckerResults) -> None:
    if results.caught_violation:
        Failures.of_process.add_finding("caught violation", AssertionError(results.caught_violation))
    elif results.problem:
        Failures.of_process.add("unread result", results.problem)
    record_return()


def main() -> None:
    """Run a test. An error of its function ends this program, which fails the run."""
    STALL_GATE.is_open = False  # no stalls until a fault block allows them
    # This process was forked from a template, whose directory Hypothesis would keep using. We avoid
    # the usual name because, in the project's directory, the outer pytest writes to `.hypothesis`.
    set_hypothesis_home_dir(".hypothesis-of-peer")
    declared = call(GetTest(), ServiceTestDecl)
    STALL_GATE.reports_lines = declared.max_stall_ns is not None
    global_random = _GlobalRandom()  # before a module can call `random.seed`, or bind it
    module_name, _, function_name = declared.function.partition(":")

    if declared.pytest is not None:  # `pytest --simulate`: a nested session runs the test
        run_session = importlib.import_module(INNER_SESSION).run_session
        ignore_mocks()
        run_session(declared.pytest, global_random.begin_example)
        return

    ignore_mocks()
    if (module := _import_test(module_name, declared.django_settings)) is None:
        return
    test = getattr(module, function_name).service_test
    record(TEST_IMPORTED, system=test.system.outline())
    if sorted(test.system.by_peer) != sorted(declared.service_by_peer()):  # an outdated scenario file
        _reject(Rejection.OTHER_PEERS, ", ".join(test.system.by_peer))
        return

    Failures.of_process.is_test = True
    world = World(test.system, list(declared.new_programs()))
    notes = list[str]()
    positional = (world,) if test.takes_world else ()
    world._start_all()  # noqa: SLF001  # no API for users
    _watch_threads(world)
    CheckerResults.current = checker_results = CheckerResults(NothingToJudge)
    try:
        # `replayed_draws` provides the Hypothesis context that `assume` and `note` need. `prepare` and
        # the test share one event loop, because an async client is bound to its loop.
        with replayed_draws(notes), closing(asyncio.Runner()) as loop:
            if (prepare := test.system.prepare) is not None:
                world.prepared = _await_if_needed(prepare(world), loop)

            # The shared startup ends here.
            inputs = call(BeginExample(), ExampleInputs)
            global_random.begin_example()
            if mismatch := _signature_mismatch(test.function, positional, inputs.arguments):
                _reject(Rejection.OTHER_PARAMETERS, mismatch)
                return
            arguments = {parameter: decode(source, vars(module)) for parameter, source in inputs.arguments.items()}
            prepared_by = {} if prepare is None else {"prepared_by": getattr(prepare, "__name__", "prepare")}
            record(TEST_BEGAN, function=function_name, arguments=inputs.arguments, **prepared_by)
            world._begin_test(inputs)  # noqa: SLF001  # as above
            result = _await_if_needed(test.function(*positional, **arguments), loop)
            world._raise_caught_verdict()  # noqa: SLF001  # as above
    except BaseException as error:
        if (rejection := rejection_of(error)) is None:
            for note in notes:
                error.add_note(note)
            raise
        _reject_for(rejection, world)
        return

    world._check_forbidden_kinds()  # noqa: SLF001  # as above
    if result is not None:
        raise TypeError(f"{function_name} returns {result!r}, which nothing checks; write `assert ...`")
    world._check_blocks()  # noqa: SLF001  # as above
    world._manual_faults.check_shutdowns()  # noqa: SLF001  # as above
    # Python first waits for the threads of the test, which may still fail.
    atexit.register(_report_return, checker_results)
    atexit.register(world._recovery.wait_for_replacements)  # noqa: SLF001  # the last handler runs first


if __name__ == "__main__":
    try:
        main()
    except BaseException as test_error:
        add_mark(test_error, ErrorMark.ENDED_TEST)
        raise
