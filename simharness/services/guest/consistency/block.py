"""The block of `world.check_consistency`, in the test peer. The engine's side is `services/consistency/conductor.py`.

In a baseline, the block marks the requests to record. In a serial run or a trial, the engine cuts the function off at one request.
The error of that request arrives at the end of the block, which then runs a script of recorded requests and ends the run.
"""

import asyncio
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException, HTTPResponse
from inspect import isawaitable
from types import TracebackType
from typing import Final, NoReturn

import msgspec

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.table_changes import OBSERVED, StateReader, read_changes
from simharness.services.guest.consistency.observed_state import ObservedState
from simharness.services.guest.consistency.server_state import server_readers
from simharness.services.guest.consistency.sql_clients import SqlError
from simharness.services.guest.consistency.sqlite_state import sqlite_readers
from simharness.services.guest.peer_channel import call, record, record_return
from simharness.services.shared.consistency_script import (
    RETRY_PAUSES,
    CheckOptions,
    HttpAnswer,
    HttpRequest,
    Script,
    needs_retry,
)
from simharness.services.shared.world_requests import (
    BeginCheck,
    EndCheck,
    GetFaultTimeLeft,
    GetScript,
    IsCutOff,
    ReportState,
    StateReply,
)
from simharness.services.system.definitions import ServiceSystem
from simharness.simulator.process_formats.consistency import CHECK_BEGAN, NO_ANSWER, STATE_COMPARED
from simharness.simulator.process_formats.service_test import FAULTS_ENDED, TEST_REJECTED, Rejection
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_MS, NS_PER_S

_PAUSE_SECONDS: Final = 3
"""Before a script, so that the work of earlier requests ends, and new timestamps differ from theirs."""
_ANSWER_SECONDS: Final = 60


def _send(request: HttpRequest) -> int:
    """Send a request on a new connection, and return the status of its answer."""
    try:
        with socket.create_connection((request.peer, request.port), _ANSWER_SECONDS) as connection:
            connection.sendall(request.data)
            with HTTPResponse(connection, method=request.method) as response:
                response.begin()
                response.read()
                return response.status
    except (OSError, HTTPException):
        return NO_ANSWER


def _wait_for_the_end() -> NoReturn:
    """The rest of the function must not run: it relies on requests that were cut off."""
    while True:
        sleep(_ANSWER_SECONDS)


def refuse(reason: str) -> NoReturn:
    """End the run, because the check cannot work. An exception would count as a finding, or the test might catch it."""
    record(TEST_REJECTED, cause=Rejection.CANNOT_CHECK.value, reason=reason)
    _wait_for_the_end()


def options_of(system: ServiceSystem, observe: object, settle_seconds: int, **given: object) -> CheckOptions:
    """Check the arguments of `World.check_consistency`."""
    if not (observe is None or callable(observe)):
        refuse("`observe` must be a function; write `lambda: ...`")
    if type(settle_seconds) is not int or not 0 < 2 * settle_seconds <= system.timeout_seconds:
        refuse("`settle_seconds` must be a positive integer, at most half of the system's `timeout_seconds`")
    servers = [name for name, service in system.services.items() if service.sql_login]
    derived = {"settle_ms": settle_seconds * 1_000, "observes": observe is not None, "sql_servers": servers}
    try:
        return msgspec.convert(given | derived, CheckOptions)
    except msgspec.ValidationError:
        refuse("`ignore` and `accept` must be lists of strings, and `races` and `faults` True or False")


class ConsistencyBlock:
    """The result of `World.check_consistency`. `allow_faults` takes the peers that may crash; `check_claims` is for `never`."""

    def __init__(
        self,
        system: ServiceSystem,
        options: CheckOptions,
        observe: Callable[[], object] | None,
        allow_faults: Callable[[list[str]], None],
        *,
        wait_for_recovery: Callable[[], None],
        check_claims: Callable[[], None],
    ) -> None:
        self._system = system
        self._options = options
        self._observe = observe
        self._allow_faults = allow_faults
        self._wait_for_recovery = wait_for_recovery
        self._check_claims = check_claims
        self._loop: asyncio.AbstractEventLoop | None = None
        self._readers: dict[str, StateReader] = {}
        self._answers: list[HttpAnswer] = []
        self._began_ns = 0
        self.is_open = self.has_ended = False
        caller = sys._getframe(2)  # noqa: SLF001  # it is documented
        self._traceback = TracebackType(None, caller, caller.f_lasti, caller.f_lineno)

    def __enter__(self) -> None:
        if self.is_open or self.has_ended:
            refuse("the block can be entered only once")
        self.is_open = True
        record(CHECK_BEGAN)
        call(BeginCheck(self._options))

    def __exit__(self, _type: object, error: object, _traceback: object) -> None:
        self.is_open = False
        self.has_ended = True
        if is_cut_off := call(IsCutOff(), bool):
            sleep(_PAUSE_SECONDS)
        if refusal := call(EndCheck(), str):
            refuse(refusal)
        if is_cut_off:
            try:
                self._run_script()
            except (SqlError, ArgumentError) as unreadable:
                refuse(str(unreadable))
            except Exception as own:  # noqa: BLE001  # the function could catch it
                if own.__context__ is error:  # the request that was cut off is not its cause
                    own.__context__ = None
                Failures.of_process.add_error(own)
            _wait_for_the_end()
        if error is None:
            self._settle()  # an error of a worker must fail the baseline, because trials excuse those of serial runs

    async def __aenter__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.__enter__()

    async def __aexit__(self, *error: object) -> None:
        await asyncio.to_thread(self.__exit__, *error)  # the loop is free for an async `observe`

    def _observed(self) -> object:
        assert self._observe is not None
        if not isawaitable(result := self._observe()):
            return result
        if self._loop is None:
            raise TypeError("an async `observe` needs `async with`")
        return asyncio.run_coroutine_threadsafe(asyncio.wait_for(result, None), self._loop).result()

    def _run_script(self) -> None:
        self._readers = server_readers(self._system) | sqlite_readers(self._system)
        self._readers |= {OBSERVED: ObservedState(self._observed)} if self._observe else {}
        script = call(GetScript(), Script)  # all scripts of one request share the run up to here, and so its snapshot
        sleep(script.delay_ms / 1_000)
        for reader in self._readers.values() if script.shifts_sequences else ():
            reader.shift_sequences()
        services = self._system.by_peer.items()
        self._allow_faults([peer for peer, service in services if service.faults and service.usual_port is None])
        self._send_all(script)
        self._settle()
        record(FAULTS_ENDED)
        while not (reply := self._report()).is_final:
            self._settle()
        if found := reply.inconsistency:
            Failures.of_process.add_finding(
                found.signature, AssertionError(found.headline).with_traceback(self._traceback)
            )
            return
        record(STATE_COMPARED, accepted=reply.accepted)
        if script.retries:  # the state may be right although a service never came back from the fault
            self._wait_for_recovery()
            if reply.stuck_request:
                signature = f"{reply.stuck_request} under a fault: every retry fails"
                error = AssertionError(f"{signature}, although the state is right")
                Failures.of_process.add_finding(signature, error.with_traceback(self._traceback))
                return
        self._check_claims()
        record_return()

    def _answer(self, request: HttpRequest) -> HttpAnswer:
        return HttpAnswer(_send(request), (time.monotonic_ns() - self._began_ns) // NS_PER_MS)

    def _send_all(self, script: Script) -> None:
        first, *others = script.requests
        self._began_ns = time.monotonic_ns()
        if script.overlap_ms is not None:
            with ThreadPoolExecutor(1, "client") as pool:
                running = pool.submit(self._answer, first)
                sleep(script.overlap_ms / 1_000)
                second = self._answer(others[0])
                self._answers = [running.result(), second]
            return
        self._answers = [self._answer(first)]
        if script.is_spaced:
            self._settle()
            self._report()
        self._answers += map(self._answer, others)
        for pause in RETRY_PAUSES if script.retries else ():
            if not needs_retry([answer.status for answer in self._answers]):
                break
            sleep(call(GetFaultTimeLeft(), int) / NS_PER_S + pause)
            self._answers.append(self._answer(first))

    def _settle(self) -> None:
        sleep(self._options.settle_ms / 1_000)

    def _report(self) -> StateReply:
        state = read_changes(self._readers)
        return call(ReportState(self._answers, msgspec.json.encode(state)), StateReply)  # type: ignore[no-any-return]  # of that type
