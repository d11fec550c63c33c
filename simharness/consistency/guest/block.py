"""The block of `world.check_consistency`, in the test peer. The engine's side is `consistency/conductor.py`.

In a baseline, the block only marks the requests to record. In a serial run or a trial, the engine
cuts the function off at one request. The error of that request arrives at the end of the block,
which then runs a script of recorded requests, reports the state, and ends the run.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from inspect import isawaitable
from types import TracebackType
from typing import Final, NoReturn

import msgspec

from simharness.consistency.guest.observed_state import ObservedState
from simharness.consistency.guest.replay import ANSWER_SECONDS, Rebinding, send
from simharness.consistency.guest.server_state import server_readers
from simharness.consistency.guest.sql_clients import SqlError
from simharness.consistency.guest.sqlite_state import sqlite_readers
from simharness.consistency.script import (
    RETRY_PAUSES,
    BeginCheck,
    CheckOptions,
    EndCheck,
    GetPrelude,
    GetScript,
    HttpAnswer,
    HttpRequest,
    IsCutOff,
    Pacing,
    ReportState,
    Script,
    StateReply,
    needs_retry,
)
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.outage_errors import http_status, is_outage_error
from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import CHECK_BEGAN, FAULTS_ENDED, STATE_COMPARED
from simharness.processes.shared.table_changes import OBSERVED, StateReader, read_changes
from simharness.services.guest.peer_channel import call, record, record_return
from simharness.services.guest.rejections import refuse_check
from simharness.services.guest.world import CheckBlock
from simharness.services.shared.world_requests import CHECK, GetFaultTimeLeft
from simharness.services.system.definitions import ServiceSystem
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_MS, NS_PER_S

_PAUSE_SECONDS: Final = 3
"""Before a script, so that the work of earlier requests ends, and new timestamps differ from theirs."""
_OBSERVE_RETRIES: Final = 3
"""A client may have several pooled connections, each of which fails once after its server has closed it."""


def _wait_for_the_end() -> NoReturn:
    """The rest of the function must not run: it relies on requests that were cut off."""
    while True:
        sleep(ANSWER_SECONDS)


def _refuse(reason: str) -> NoReturn:
    """End the search, because the check cannot work."""
    refuse_check(CHECK, reason)


def _options_of(system: ServiceSystem, observe: object, settle_seconds: int, given: dict[str, object]) -> CheckOptions:
    """Check the arguments of `World.check_consistency`."""
    if not (observe is None or callable(observe)):
        _refuse("`observe` must be a function; write `lambda: ...`")
    if type(settle_seconds) is not int or not 0 < 2 * settle_seconds <= system.timeout_seconds:
        _refuse("`settle_seconds` must be a positive integer, at most half of the system's `timeout_seconds`")
    servers = [name for name, service in system.services.items() if service.sql_login]
    derived = {"settle_ms": settle_seconds * 1_000, "observes": observe is not None, "sql_servers": servers}
    if not (given["races"] or given["faults"]):
        _refuse("it checks nothing with both `races=False` and `faults=False`")
    try:
        return msgspec.convert(given | derived, CheckOptions)
    except msgspec.ValidationError:
        _refuse("`ignore` and `allow_no_effect` must be lists of strings, and `races` and `faults` True or False")


class ConsistencyBlock(CheckBlock):
    """The context manager that `World.check_consistency` returns. It can be entered once.

    Args:
        system: The system under test.
        observe: The user's function, if any.
        settle_seconds: As in `World.check_consistency`.
        options: The other arguments of that method, which are not checked yet.
        allow_faults: Opens a fault block for the given peers.
        wait_for_recovery: Waits until all services are ready again, and returns the error of each that is not.
        check_claims: Raises if an event has occurred that `world.never` forbids.
    """

    def __init__(
        self,
        system: ServiceSystem,
        observe: Callable[[], object] | None,
        settle_seconds: int,
        options: dict[str, object],
        *,
        allow_faults: Callable[[list[str]], None],
        wait_for_recovery: Callable[[], dict[str, Exception]],
        check_claims: Callable[[], None],
    ) -> None:
        self._system = system
        self._options = _options_of(system, observe, settle_seconds, options)
        self._observe = observe
        self._allow_faults = allow_faults
        self._wait_for_recovery = wait_for_recovery
        self._check_claims = check_claims
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_open = False
        caller = sys._getframe(2)  # noqa: SLF001  # it is documented
        self._traceback = TracebackType(None, caller, caller.f_lasti, caller.f_lineno)
        """Points at the user's `with` statement."""

    def __enter__(self) -> None:
        if self._is_open or self.has_ended:
            _refuse("the block can be entered only once")
        self._is_open = True
        record(CHECK_BEGAN)
        call(BeginCheck(self._options))

    def __exit__(self, _type: object, error: object, _traceback: object) -> None:
        self._is_open = False
        self.has_ended = True
        is_cut_off = call(IsCutOff(), bool)
        if is_cut_off:
            sleep(_PAUSE_SECONDS)
        if refusal := call(EndCheck(), str):
            _refuse(refusal)
        if is_cut_off:
            try:
                self._run_script()
            except SqlError as unreadable:
                _refuse(str(unreadable))
            except ArgumentError as unusable:
                _refuse(str(unusable).removeprefix(f"{CHECK}: "))  # the search adds that name again
            except Exception as script_error:  # noqa: BLE001  # the function could catch it
                if script_error.__context__ is error:  # the request that was cut off is not its cause
                    script_error.__context__ = None
                Failures.of_process.add_error(script_error)
            _wait_for_the_end()
        if error is None:
            _settle(self._options)  # a worker's error must fail the baseline, as trials excuse those of serial runs

    async def __aenter__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.__enter__()

    async def __aexit__(self, *error: object) -> None:
        await asyncio.to_thread(self.__exit__, *error)  # the loop is free for an async `observe`

    def is_cut_off(self) -> bool:
        """Ask the conductor, if the block is open."""
        return self._is_open and bool(call(IsCutOff()))

    def _run_script(self) -> None:
        rebinding = self._send_prelude()
        readers = server_readers(self._system) | sqlite_readers(self._system)
        if self._observe:
            readers[OBSERVED] = ObservedState(self._observe_with_retries)

        # All scripts of one request share the run up to here, and so its snapshot.
        script = call(GetScript(), Script)
        sleep(script.delay_ms / 1_000)
        if script.shifts_sequences:
            for reader in readers.values():
                reader.shift_sequences()

        services = self._system.by_peer.items()
        self._allow_faults([peer for peer, service in services if service.faults and service.usual_port is None])
        client = _Client(readers, self._options)
        client.send_all(script, [rebinding.apply(request) for request in script.requests])
        _settle(self._options)
        record(FAULTS_ENDED)
        while not (reply := client.report_state()).is_final:
            _settle(self._options)
        self._conclude(script, reply)

    def _send_prelude(self) -> Rebinding:
        rebinding = Rebinding()
        prelude = call(GetPrelude(), list[HttpRequest])
        for request in prelude:
            rebinding.learn(request, send(rebinding.apply(request)))
        if prelude:
            _settle(self._options)
        return rebinding

    def _conclude(self, script: Script, reply: StateReply) -> None:
        """Record the verdict of a script."""
        if found := reply.inconsistency:
            self._add_finding(found.signature, found.headline)
            return
        self._check_claims()  # an accepted error may end the run at any of the steps below
        record(STATE_COMPARED, accepted=reply.accepted)
        if script.pacing is Pacing.RETRYING:  # the state may be right although a service never came back
            if errors := self._wait_for_recovery():
                self._add_unready_services(errors)
                return
            if reply.stuck_request:
                signature = f"{reply.stuck_request} under a fault: every retry fails"
                self._add_finding(signature, f"{signature}, although the state is right")
                return
            self._check_claims()
        record_return()

    def _add_finding(self, signature: str, message: str) -> None:
        Failures.of_process.add_finding(signature, AssertionError(message).with_traceback(self._traceback))

    def _add_unready_services(self, errors: dict[str, Exception]) -> None:
        """Record one error that names all the services, so that accepting it cannot hide another service."""
        error_class = type(next(iter(errors.values())))
        error = error_class("\n".join(map(str, errors.values())))
        signature = f"{error_class.__name__} of {', '.join(sorted(errors))}"
        Failures.of_process.add_finding(signature, error.with_traceback(self._traceback))

    def _observe_with_retries(self) -> object:
        """Call `observe`. Its client may reuse a connection that the server has closed since the last call."""
        for _ in range(_OBSERVE_RETRIES):
            try:
                return self._observe_once()
            except Exception as error:
                if http_status(error) or not is_outage_error(error):
                    raise
        return self._observe_once()

    def _observe_once(self) -> object:
        assert self._observe is not None
        result = self._observe()
        if not isawaitable(result):
            return result
        if self._loop is None:
            raise TypeError("an async `observe` needs `async with`")
        return asyncio.run_coroutine_threadsafe(asyncio.wait_for(result, None), self._loop).result()


class _Client:
    """Sends the requests of one script, and reports their answers together with the state."""

    def __init__(self, readers: dict[str, StateReader], options: CheckOptions) -> None:
        self._readers = readers
        self._options = options
        self._answers: list[HttpAnswer] = []
        self._began_ns = time.monotonic_ns()

    def send_all(self, script: Script, requests: list[HttpRequest]) -> None:
        """Send the requests at the script's pace."""
        first, *others = requests
        if script.pacing is Pacing.OVERLAPPING:
            self._send_overlapping(first, others[0], script.overlap_ms)
            return
        self._answers.append(self._send(first))
        if script.pacing is Pacing.RETRYING:
            self._retry(first)
        if script.pacing is Pacing.SETTLED:
            _settle(self._options)
        if others:
            self.report_state()  # a race may end in this state, if it refuses its other request
        for request in others:
            self._answers.append(self._send(request))

    def report_state(self) -> StateReply:
        """Read the state, and let the engine judge it."""
        state = msgspec.json.encode(read_changes(self._readers))
        reply: StateReply = call(ReportState(self._answers, state, self._elapsed_ms()), StateReply)
        return reply

    def _send_overlapping(self, first: HttpRequest, second: HttpRequest, overlap_ms: int) -> None:
        with ThreadPoolExecutor(1, "client") as pool:
            first_answer = pool.submit(self._send, first)
            sleep(overlap_ms / 1_000)
            second_answer = self._send(second)
            self._answers = [first_answer.result(), second_answer]

    def _retry(self, request: HttpRequest) -> None:
        for pause in RETRY_PAUSES:
            if not needs_retry([answer.status for answer in self._answers]):
                return
            sleep(call(GetFaultTimeLeft(), int) / NS_PER_S + pause)
            self._answers.append(self._send(request))

    def _send(self, request: HttpRequest) -> HttpAnswer:
        response = send(request)
        return HttpAnswer(response.status, self._elapsed_ms(), response.location, response.body)

    def _elapsed_ms(self) -> int:
        return (time.monotonic_ns() - self._began_ns) // NS_PER_MS


def _settle(options: CheckOptions) -> None:
    sleep(options.settle_ms / 1_000)
