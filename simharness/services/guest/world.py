"""`World`, through which a service test injects faults and observes its services.

This code runs in the test peer, where clocks, threads and sockets are simulated. It cannot touch
other peers directly, so it sends requests to the orchestrator with `call`. A `world.faults` block
injects nothing itself: it records when it begins and ends, and the search places faults in between.

`runner.py` creates one `World` per run. It calls `_start_all`, the user's `prepare`, `_begin_test`
and the test function, then `_check_forbidden_kinds`, `_check_blocks`, and methods of `_manual_faults` and `_recovery`.
These names have underscores only to keep them out of the public API.
"""

import sys
import time
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext
from functools import partial
from importlib import import_module
from inspect import isasyncgenfunction, isawaitable, iscoroutinefunction, isgeneratorfunction, isroutine
from subprocess import CalledProcessError, CompletedProcess
from types import AsyncGeneratorType, GeneratorType, TracebackType
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, Unpack

from simharness.processes.faults.delays import Stall
from simharness.processes.guest.outage_errors import asks_for_retry
from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.unmocked import sleep
from simharness.processes.outages import MAX_SHORT_NS
from simharness.processes.shared.program_events import untagged
from simharness.processes.shared.service_events import EVENTS_READ, FAULTS_BEGAN, TEST_PEER
from simharness.services.guest.attempts import (
    Attempts,
    NoResults,
    gather_all,
    is_pending,
    is_permanent,
    record_poll,
    record_retry,
)
from simharness.services.guest.custom_faults import CustomFaults
from simharness.services.guest.fault_block import BlockState, FaultBlock, read_fault_options
from simharness.services.guest.injected_faults import faults_on_replicas, refuse
from simharness.services.guest.leader_watch import LeaderWatch
from simharness.services.guest.manual_faults import ManualFaults
from simharness.services.guest.peer_channel import call, fetch_events, record
from simharness.services.guest.readiness import OUTPUT_LINES_IN_ERROR, Readiness, extra_seconds
from simharness.services.guest.recovery import Recovery
from simharness.services.guest.rejections import raise_first, refuse_check, refusing_mistakes, rejection_of
from simharness.services.guest.workloads.availability import Availability
from simharness.services.guest.workloads.client_class import WHERE
from simharness.services.guest.workloads.run import WorkloadRun
from simharness.services.guest.workloads.settings import StatusRule, checked_settings
from simharness.services.guest.workloads.workload import Workload
from simharness.services.shared.operator_faults import OperatorAction, Upgrade
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.shared.world_requests import (
    CHECK,
    DEFAULT_FAULTS,
    ExampleInputs,
    GetFaultTimeLeft,
    GetOutput,
    Inject,
    Injection,
)
from simharness.services.system.definitions import Service, ServiceSystem, as_tuple
from simharness.simulator.scenario.faults.network import Cut, Heal, Partition
from simharness.simulator.scenario.faults.peers import (
    PeerKill,
    PeerPause,
    PeerResurrect,
)
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_S

if TYPE_CHECKING:
    from simharness.search.faults.kinds import AfterEvents, FaultOptions

_T = TypeVar("_T")
_P = ParamSpec("_P")

_TEST_PEER_FAULTS: Final = (Stall.kind, PeerPause.kind)
"""The fault kinds that may hit the test peer. Other kinds would end the test function or need a link."""
_RETRY_SECONDS: Final = 90
"""Long enough to outlast a block's short faults and the TCP retransmissions that follow."""
_LAST_CALL_SECONDS: Final = 2
"""The last call of `eventually` begins at its deadline, so it gets this long to return."""
_LAZY_ITERATORS: Final = (GeneratorType, AsyncGeneratorType, map, filter)
_OVERLAP_ERROR: Final = "a block cannot overlap another one, or a partition by hand: the end of one partition heals all"
_ONE_CHECK_ERROR: Final = (
    "a test has one `world.check_consistency` and no other block. Move each block into its own test"
)
_ONE_WORKLOAD_ERROR: Final = (
    "call it once, in the test function and outside `world.faults`. "
    "To choose the faults, pass `faults=world.faults(...)`"
)


def _is_valid_argument(word: object) -> bool:
    return isinstance(word, str) and "\0" not in word


def _refuse_generator(function: Callable[..., Any]) -> None:
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise TypeError(f"{getattr(function, '__name__', function)} yields, so a call does not run it")


class CheckBlock(AbstractContextManager[None, None], AbstractAsyncContextManager[None, None]):
    """The result of `World.check_consistency`. A plugin names its subclass in the hook `check_block`."""

    has_ended = False

    @abstractmethod
    def is_cut_off(self) -> bool:
        """Return whether the check has cut off the test's requests, which makes retrying pointless."""


class World:
    """The first argument of a service test. It injects faults and observes the services.

    Time is virtual, and `time.sleep` advances it.

    Methods take a service name, meaning all its replicas, or a replica name such as `api-2`. An unknown name raises
    `InputError`.

    Example:
        >>> from urllib.request import urlopen
        >>> api = sim.service("python -m http.server 8000", ready=8000, replicas=2)
        >>> web = sim.system(api=api)
        >>> @sim.test(web)
        ... def test_one_replica_is_enough(world):
        ...     world.kill("api-1")
        ...     assert world.retry(urlopen, "http://api:8000", timeout=2).status == 200
    """

    prepared: Any = None
    """The result of the system's `prepare` function, such as a client. Each example gets it in the same state."""

    def __init__(self, system: ServiceSystem, upgradable_peers: Sequence[str] = ()) -> None:
        self._system = system
        self._upgradable_peers = upgradable_peers
        """The replicas of the services that have a newer program."""
        self._inputs: ExampleInputs | None = None
        """None during startup and `prepare`, when blocks are not allowed."""
        self._readiness = Readiness(system)
        self._blocks: list[FaultBlock] = []
        """At most one block is open, and never during a manual partition. A test has either these
        blocks or a consistency block."""
        self._consistency_block: CheckBlock | None = None
        self._custom_faults = CustomFaults(self)
        self._manual_faults = ManualFaults(system, self._readiness)
        self._recovery = Recovery(system, self._readiness, self._manual_faults, self._custom_faults)
        self._has_workload = False
        self._verdicts: list[BaseException] = []
        """The errors with which a workload or a block has ended. They end the test even if it catches them."""
        self._read_kinds: list[str] = []
        self._forbidden_kinds: dict[str, TracebackType] = {}
        """The event kinds passed to `never`, each with a traceback so that a later failure points at
        that call."""

    # --- the workload ----------------------------------------------------------------------------------------------

    def retry(self, function: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        """Call a function until it succeeds, as a client would, and return its result. Await this if the function is async.

        A call fails if it raises an error or returns an HTTP response with status 408, 429, or 500 and above. Programming
        errors such as `AssertionError` and `TypeError` are raised immediately, as are refusals: any other HTTP 4xx status,
        or a gRPC status such as `INVALID_ARGUMENT`.

        Any other error that is not an outage error fails the test. To retry it, name it in `sim.system(test={"tolerate": [...]})`.
        A Pass lists everything that was retried.

        Raises:
            TimeoutError: After 90 seconds. Its cause is the last error.

        Example:
            >>> response = world.retry(urlopen, "http://api:8000", timeout=2)
            >>> assert response.status == 200
        """
        _refuse_generator(function)
        attempts = Attempts(
            lambda: function(*args, **kwargs),
            lambda result: not asks_for_retry(result),
            lambda error: is_permanent(error) or self._is_cut_off(),
            _RETRY_SECONDS,
            TimeoutError,
            on_retry=record_retry,
            extra_seconds=extra_seconds,
        )
        return attempts.run()  # type: ignore[no-any-return]  # the result of `function`

    def eventually(self, condition: Callable[[], _T], seconds: float = 30) -> _T:
        """Poll a function until it returns a truthy value, and return that value. Await this if the function is async.

        Errors and None count as false. To wait for assertions, put `return True` directly after the last `assert`, in
        the same block. Prefer this form, because its failure shows the compared values.

        Raises:
            AssertionError: After `seconds`, with the last value or error. A blocking call that succeeds too late also fails.

        Example:
            >>> world.eventually(lambda: urlopen("http://api-2:8000").status == 200)
            >>> def is_up():
            ...     assert urlopen("http://api-2:8000").status == 200
            ...     return True
            >>> world.eventually(is_up, seconds=5)
        """
        if not callable(condition):
            raise TypeError(f"`eventually` takes a function, not {condition!r}; write `lambda: ...`")
        _refuse_generator(condition)
        began = time.monotonic()

        def is_good(result: object) -> bool:
            if isinstance(result, _LAZY_ITERATORS) or isroutine(result):
                raise TypeError(f"the condition returns {result!r}, which is always true; call it, or use `all(...)`")
            if not result:
                return False
            elapsed = time.monotonic() - began
            limit = seconds + _LAST_CALL_SECONDS
            # `extra_seconds` takes virtual time, so call it only once the plain limit has passed.
            if elapsed > limit and elapsed > limit + extra_seconds(elapsed):
                raise AssertionError(f"no success in {seconds} s; the last call succeeded only after {elapsed:.0f} s")
            return True

        attempts = Attempts(
            condition,
            is_good,
            lambda error: isinstance(error, NameError) or self._is_cut_off(),
            seconds,
            AssertionError,
            on_retry=record_poll,
            extra_seconds=extra_seconds,
        )
        return attempts.run()  # type: ignore[no-any-return]  # as above

    def concurrently(self, function: Callable[..., Any], items: Iterable[Any]) -> Any:
        """Call a function on all items concurrently, and return the list of results. Await this if the function is async.

        Each call runs in its own thread or task, and tuples are unpacked into arguments. Once all calls finish,
        the first error is raised; a failed `assert` takes precedence.

        Example:
            >>> responses = world.concurrently(urlopen, ["http://api:8000"] * 3)
            >>> assert [response.status for response in responses] == [200, 200, 200]
        """
        calls = [item if isinstance(item, tuple) else (item,) for item in items]
        _refuse_generator(function)
        if iscoroutinefunction(function):
            return gather_all([function(*arguments) for arguments in calls])
        if not calls:
            return NoResults()
        with ThreadPoolExecutor(len(calls), "client") as pool:
            futures = [pool.submit(function, *arguments) for arguments in calls]
        # Retrieve every exception, or the others would be reported as separate failures.
        raise_first([future.exception() for future in futures])
        results = [future.result() for future in futures]
        if any(map(is_pending, results)) and all(map(isawaitable, results)):
            return gather_all(results)  # for example, from a lambda that calls an async function
        return results

    def run(
        self, name: str, *extra_words: str, replica: str | None = None, check: bool = True
    ) -> CompletedProcess[str]:
        """Run one of a service's `commands` on its machine, wait for its end, and return its status and output.

        In a `check_consistency` block, a command is raced and crashed like a request.

        Args:
            name: A key of `sim.service(commands=...)`.
            extra_words: Arguments to append to the command.
            replica: Where to run it, such as `db-2`. By default, on any replica of the service.
            check: Whether a nonzero exit status raises an error. An unhandled Python exception fails the test in any case.

        Raises:
            CalledProcessError: If the command fails, and `check` is true.
            OSError: If the service is unreachable, or goes down meanwhile.
            InputError: If the name is unknown.

        Example:
            >>> jobs = sim.system(cron=sim.service(commands={"greet": "echo hello"}))
            >>> @sim.test(jobs)
            ... def test_greeting(world):
            ...     assert world.run("greet", "world").stdout.strip() == "hello world"
        """
        from simharness.services.guest.command_client import run_command  # noqa: PLC0415  # `http.client` is slow to import

        service = self._system.service_with_command(name)
        for word in extra_words:
            if not _is_valid_argument(word):
                raise ArgumentError(f"world.run({name!r})", f"each argument must be a string without NUL, not {word!r}")
        if replica is not None and replica not in self._system.peers(service):
            rule = f"{service} has no replica {replica!r}; choose from {', '.join(self._system.peers(service))}"
            raise ArgumentError(f"world.run({name!r})", rule)
        result = run_command(replica or service, name, extra_words)
        if check and result.returncode != 0:
            error = CalledProcessError(result.returncode, result.args, result.stdout, result.stderr)
            if last_lines := (result.stdout + result.stderr).splitlines()[-OUTPUT_LINES_IN_ERROR:]:
                error.add_note("\n  ".join(["Its last output:", *last_lines]))
            raise error
        return result

    # --- faults ----------------------------------------------------------------------------------------------------

    def faults(
        self,
        *kinds: "type[Mutation] | AfterEvents",
        services: str | Sequence[str] = (),
        leader: Callable[[], Any] | None = None,
        linger_seconds: float = 2,
        outage_seconds: float | None = None,
        max_corrupted: int | None = None,
        **numbers: "Unpack[FaultOptions]",
    ) -> "FaultBlock":
        """Return a `with` or `async with` block in which random faults hit the services.

        When the block exits, even with an exception, its faults are over and all services are ready again.
        Only an `AssertionError` propagates immediately, so do not catch one outside the block.

        Args:
            kinds: Fault classes, such as `sim.fault.Restart` or your own `sim.fault.ServiceFault`. Defaults to restarts,
                crashes, pauses, partitions, delays, connection resets and drops, stalls, and SIGTERM. The default
                also has a workload's operator actions, and upgrades if a service has two programs.
            services: The services that faults may hit. Defaults to all except those with `faults=False`. `test` names the
                test peer. Listed with services, it only stalls, for half a second in total. Listed alone, it stalls and pauses
                for up to four seconds.
            leader: A function that returns the leader's name, such as `db-2`, or None. It may be async. It is called twice
                a second, and faults favour the leader. Without it, the leader is guessed from the traffic.
            linger_seconds: How long faults continue after the last statement, to hit background work.
                They also continue until six seconds after a fault ends, to hit the recovery. 0 disables both.
            outage_seconds: The limit on all durations. It defaults to 70, or to the longest `duration_ms`. Make it
                exceed your longest lease. Beyond the first ten seconds, faults and an equal recovery time do not count
                towards `retry`, `eventually` or any other limit.
            max_corrupted: How many peers `DiskCorruption` may hit in one example. By default, it hits a minority of one
                service's replicas, or one of one or two.
            numbers: The ranges that `sim.faults` takes, such as `duration_ms`. By default, durations are spread on a log
                scale from 50 ms to the limit. In a cluster or a workload, they follow the time that a failover takes.

        Raises:
            InputError: If a fault kind, option or service is unknown, if the block overlaps another block or a `partition`,
                or if called in `prepare`.

        Example:
            >>> with world.faults(sim.fault.Restart, sim.fault.Partition, services=["api"]):
            ...     world.retry(urlopen, "http://api:8000", timeout=2)
        """
        if self._inputs is None:
            raise ArgumentError("world.faults", "all examples share `prepare`; move the block to the test function")
        if self._consistency_block:
            raise ArgumentError("world.faults", _ONE_CHECK_ERROR)
        classes, fields = read_fault_options(kinds, outage_seconds, max_corrupted, numbers)
        kind_names = tuple(map(self._kind_of, classes))
        if type(linger_seconds) not in (int, float) or not linger_seconds >= 0:
            raise ArgumentError("world.faults(linger_seconds)", f"must be a number from 0 on, not {linger_seconds!r}")
        if not self._system.services:
            raise ArgumentError(
                "world.faults", "a test without services has faults from its first line; remove the block"
            )
        all_peers = {**self._system.by_peer, TEST_PEER: self._system.test}
        if services:
            peers = self._peers(as_tuple(services, "services", "world.faults"))
        else:
            peers = [peer for peer, service in all_peers.items() if service.faults]
        if peers == [TEST_PEER] and not (services and set(kind_names).issubset(_TEST_PEER_FAULTS)):
            rule = f"name a service that faults may hit. `{TEST_PEER}` alone takes only Stall and PeerPause"
            raise ArgumentError("world.faults(services)", rule)
        watch = None if leader is None else LeaderWatch(leader, self._system.by_peer)
        if not peers:
            raise ArgumentError("world.faults(services)", "name a service that faults may hit")
        can_upgrade = any(peer in peers for peer in self._upgradable_peers)
        if Upgrade.kind in kind_names and not can_upgrade:
            rule = "Upgrade needs a service whose program is drawn, as in `server=st.sampled_from([old, new])`"
            raise ArgumentError("world.faults(kinds)", rule)
        block = FaultBlock(
            partial(self._open_block, peers=peers),
            kinds=kind_names,
            default_kinds=(*DEFAULT_FAULTS, *[Upgrade.kind] * can_upgrade),
            wait_for_services=self._wait_for_services,
            linger_seconds=linger_seconds,
            fields=fields,
            leader_watch=watch,
        )
        self._blocks.append(block)
        return block

    def check_workload(
        self,
        workload: Workload,
        client: Callable[[str], Any],
        *,
        members: str | Sequence[str] = (),
        faults: AbstractContextManager[object] | None = None,
        clients: int | None = None,
        seconds: float | None = None,
        timeout_seconds: float | None = None,
        recovery_seconds: float = 30,
        followers_write: bool = True,
        rules: Sequence[StatusRule] = (),
        available: Availability | None = None,
    ) -> None:
        """Run concurrent clients during faults, make final reads at each member, and judge the history, as Jepsen does.

        A method of the client that returns has taken effect, and one that raises `sim.workloads.Refused` has not. After any
        other error or a timeout, the outcome is unknown, and a new instance replaces the client. A programming error, such as
        a `KeyError`, fails the test. The example is rejected if one of the workload's calls never succeeds during the faults.
        Catching an error of this method does not change the verdict.

        Args:
            workload: An instance of a class of `sim.workloads`, or of your own subclass of `Workload`.
            client: A class that takes a member's host name, and has the methods that the workload lists. They may be async.
                `connect()`, `close()`, `is_leader()`, `status()`, operator actions, and `remove_member(member)` with
                `add_member(member)` are optional. A preset such as `sim.etcd` brings its own status and actions.
            members: The services that clients connect to. Needed only if the system has several.
            faults: The context manager in which the clients work. Defaults to `world.faults()`.
            clients: The number of concurrent clients. Defaults to one per member, and at least three.
            seconds: How long new faults may begin. By default the search chooses, and allows for several changes of
                leader. The clients continue until the system has recovered from the faults.
            timeout_seconds: The limit for one call. It defaults to 5, and in some examples to less during the faults.
            recovery_seconds: The limit for the final reads, and for trying each call before and after the faults.
            followers_write: Whether each call must succeed at each member after the faults. With False, one member is enough.
            rules: Your own rules about the members' state. Each takes all polls, as operations whose result is a
                `sim.workloads.Status`. It uses `assert`, or returns a `sim.checks.Judgement`.
            available: A claim that writes succeed during faults, such as `sim.workloads.Availability(seconds=10)`.

        Raises:
            InputError: If an option or the client class is wrong, or a call does not succeed even without faults.
            AssertionError: If the history violates a claim, or the statuses break a rule.
            ServiceNotReadyError: If a member does not answer the final reads, or a call no longer succeeds after the faults.

        Example:
            >>> import redis
            >>> class Client:
            ...     def __init__(self, member):
            ...         self.redis = redis.Redis(member)
            ...     def add(self, value):
            ...         self.redis.sadd("set", value)
            ...     def read_all(self):
            ...         return [int(value) for value in self.redis.smembers("set")]
            >>> @sim.test(sim.system(db=sim.redis("appendonly yes")))
            ... def test_no_write_is_lost(world):
            ...     world.check_workload(sim.workloads.Set(), Client, faults=world.faults(sim.fault.Restart))
        """
        self._raise_caught_verdict()
        with self._keeping_verdict(), refusing_mistakes():
            if self._inputs is None or self._has_workload or self._has_open_block:
                raise ArgumentError(WHERE, _ONE_WORKLOAD_ERROR)
            self._has_workload = True
            durations = {"seconds": seconds, "timeout_seconds": timeout_seconds, "recovery_seconds": recovery_seconds}
            claims = {"followers_write": followers_write, "rules": rules, "available": available}
            settings = checked_settings(self._system, members, clients, **claims, **durations)
            settings = settings._replace(has_own_faults=not isinstance(faults, FaultBlock | nullcontext | None))
            if self._inputs.raised_limit == "recovery_seconds":
                settings = settings._replace(recovery_seconds=settings.raised("recovery_seconds"))
            operator = _operator_of(self._system.services.get(settings.subject))
            run = WorkloadRun(workload, client, operator, settings=settings, inputs=self._inputs, inject=self.inject)
            if run.actions.names:
                self._custom_faults.kind_of(OperatorAction)
                self._custom_faults.perform_action = run.actions.perform
            run.check(self.faults() if faults is None else faults)

    def check_consistency(
        self,
        *,
        observe: Callable[[], object] | None = None,
        ignore: Sequence[str] = (),
        allow_no_effect: Sequence[str] = (),
        settle_seconds: int = 30,
        races: bool = True,
        faults: bool = True,
    ) -> CheckBlock:
        """Return a `with` or `async with` block whose HTTP requests are tested without an assertion.

        The search replays them, two at a time or under a fault. The PostgreSQL, MariaDB and SQLite tables, and the
        answers, must then be possible in some serial order of the same requests. Bugs that also occur in serial
        order are not found. `pytest --sim-accept` writes the current findings to a file, so that only new ones fail.

        Args:
            observe: A function that returns extra state as plain data, such as a payment stub's charges. It may be async.
            ignore: Tables and columns to exclude from the comparison, such as `audit_*` or `users.last_seen`.
            allow_no_effect: Requests that need not change the state, such as `POST /search`. Any other request that
                never does, apart from GET, HEAD and OPTIONS, makes the check Inconclusive.
            settle_seconds: How long background work may take after a request.
            races: Whether to overlap pairs of requests.
            faults: Whether to inject faults into requests and their background work. The client retries if it sees a failure.

        Example:
            >>> with world.check_consistency(ignore=["audit_log"]):
            ...     urlopen("http://api:8000/?add_to_cart=mug")
        """
        if self._inputs is None:
            refuse_check(CHECK, "all examples share `prepare`; move the block to the test function")
        if self._consistency_block or self._blocks:
            refuse_check(CHECK, _ONE_CHECK_ERROR)
        module, _, class_name = self._inputs.check_block.partition(":")
        block: CheckBlock = getattr(import_module(module), class_name)(
            self._system,
            observe,
            settle_seconds,
            {"ignore": ignore, "allow_no_effect": allow_no_effect, "races": races, "faults": faults},
            allow_faults=partial(self._open_block, DEFAULT_FAULTS, statements=True),
            wait_for_recovery=self._recovery.all_errors,
            check_claims=self._check_forbidden_kinds,
        )
        self._consistency_block = block
        return block

    def inject(self, fault: Mutation) -> None:
        """Apply any fault of `sim.fault` now, so leave out its `at_ns`. The call does not wait for the fault's end.

        After `PeerKill` or `ProcessSignal`, a service stays off until `start`, `PeerResurrect` or `Restart`.
        After `ProcessExit`, its restart policy decides. A cut or a link may have `test`, the test peer, at one end.
        Your own `sim.fault.ServiceFault` runs in the calling thread.

        Raises:
            InputError: If the fault cannot apply, or if it is a cut inside a `faults` block.

        Example:
            >>> replies = sim.scenario.LinkRef(source="api", target="test")
            >>> world.inject(sim.fault.RelayBuffer(links=(replies,), floor_ns=3 * 10**8, duration_ns=5 * 10**9))
            >>> assert urlopen("http://api:8000").status == 200  # slowly
        """
        for mutation in faults_on_replicas(fault, self._system):
            table = as_table(mutation) | {"kind": self._kind_of(type(mutation))}
            if isinstance(mutation, Upgrade) and mutation.peer not in self._upgradable_peers:
                refuse(mutation, "peer", "its program must be drawn, as in `server=st.sampled_from([old, new])`")
            if isinstance(mutation, Cut) and self._has_open_block:
                refuse(mutation, "", _OVERLAP_ERROR)
            if mutation.is_crash() or mutation.is_reboot:
                self._manual_faults.protect_shutdowns(mutation, is_in_block=self._has_open_block)
            injection: Injection = call(Inject(table), Injection)
            for field, rule in injection.mistakes:
                refuse(mutation, field, rule)
            self._manual_faults.follow(mutation)
            if isinstance(mutation, ServiceFault):
                self._custom_faults.apply(table | {"at_ns": injection.at_ns})

    def _kind_of(self, cls: type[Mutation]) -> str:
        return self._custom_faults.kind_of(cls) if issubclass(cls, ServiceFault) else cls.kind

    def kill(self, name: str) -> None:
        """Power off a service's machines, keeping their files.

        They stay off until `start`, regardless of the restart policy and of random faults.
        If a random SIGTERM has begun a shutdown, that ends first, unless the service has `stop_grace_seconds`.

        Example:
            >>> world.kill("api-2")
            >>> assert urlopen("http://api-1:8000").status == 200
        """
        self.inject(PeerKill(peer=name, keep_in_flight=True))

    def start(self, name: str) -> None:
        """Start a service that exited or was killed, and wait until it is ready.

        Raises:
            ServiceNotReadyError: If it does not become ready.

        Example:
            >>> world.kill("api")
            >>> world.start("api")
        """
        self.inject(PeerResurrect(peer=name))
        self._recovery.wait_until_ready(self._system.peers(name))

    def restart(self, name: str, down_seconds: float = 0.1) -> None:
        """Kill a service, start it after `down_seconds`, and wait until it is ready.

        Example:
            >>> world.restart("api-1", down_seconds=5)
            >>> assert urlopen("http://api-1:8000").status == 200
        """
        self.kill(name)
        sleep(down_seconds)
        self.start(name)

    def pause(self, name: str, seconds: float) -> None:
        """Freeze a service for `seconds`. The call returns immediately.

        Raises:
            InputError: If `seconds` is not positive.

        Example:
            >>> world.pause("api-1", seconds=10)
            >>> assert urlopen("http://api-1:8000").status == 200  # after 10 seconds
        """
        if not seconds > 0:
            raise ArgumentError("world.pause(seconds)", "must be positive")
        self.inject(PeerPause(peer=name, duration_ns=round(seconds * NS_PER_S)))

    def partition(self, side: str | Sequence[str], other_side: str | Sequence[str] = ()) -> None:
        """Cut the network between two groups until `heal`. `other_side` defaults to all other services.

        The test peer is named `test`.

        Raises:
            InputError: If a side is empty, or if called inside a `faults` block.

        Example:
            >>> world.partition("api-1", ["api-2", "test"])
            >>> assert urlopen("http://api-2:8000").status == 200
        """
        near = self._peers(as_tuple(side, "side", "world.partition"))
        others = self._peers(as_tuple(other_side, "other_side", "world.partition"))
        far = [peer for peer in (others or self._system.by_peer) if peer not in near]
        if not (near and far):
            raise ArgumentError(f"world.partition({side!r})", "needs other peers on the other side")
        self.inject(Partition(peers_a=tuple(near), peers_b=tuple(far)))

    def heal(self) -> None:
        """End all partitions.

        Example:
            >>> world.heal()
            >>> assert world.retry(urlopen, "http://api-1:8000").status == 200
        """
        self.inject(Heal())

    # --- observations ----------------------------------------------------------------------------------------------

    def events(self, kind: str) -> list[dict[str, Any]]:
        """Return the events recorded so far with this event kind. A `peer` key is added to those that lack one.

        A service records an event by logging a dictionary, as in `log.info({"kind": "Charged", "order": 1})`.

        If no example records this event kind, the test fails as vacuous, in case it is misspelt. Use `never` to assert absence.

        Example:
            >>> orders = [event["order"] for event in world.events("Charged")]
            >>> assert len(orders) == len(set(orders)), "an order was charged twice"
        """
        if kind not in self._read_kinds:
            self._read_kinds.append(kind)
            record(EVENTS_READ, of=kind)
        return fetch_events(kind)

    def never(self, kind: str) -> None:
        """Assert that this event kind never occurs, from service startup until the test function returns.

        Raises:
            AssertionError: If it already occurred. A later event fails the test when its function returns.

        Example:
            >>> world.never("Refunded")
        """
        caller = sys._getframe(1)  # noqa: SLF001  # a documented function, despite its name
        self._forbidden_kinds[kind] = TracebackType(None, caller, caller.f_lasti, caller.f_lineno)
        self._check_forbidden_kinds()

    def logs(self, name: str) -> list[str]:
        """Return the lines that a service has printed and logged.

        Example:
            >>> assert any("GET /" in line for line in world.logs("api"))
        """
        return [line for peer in self._system.peers(name) for line in untagged(call(GetOutput(peer), list[str]))]

    # --- for the runner and for blocks -----------------------------------------------------------------------------

    @property
    def _has_open_block(self) -> bool:
        return any(block.state is BlockState.OPEN for block in self._blocks)

    def _is_cut_off(self) -> bool:
        return self._consistency_block is not None and self._consistency_block.is_cut_off()

    def _check_forbidden_kinds(self) -> None:
        for kind, claimed_at in self._forbidden_kinds.items():
            if events := fetch_events(kind):
                raise AssertionError(f"{kind} must never occur, but it did: {events[0]}").with_traceback(claimed_at)

    @contextmanager
    def _keeping_verdict(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._verdicts.append(error)
            raise

    def _raise_caught_verdict(self, *, may_reject: bool = True) -> None:
        """Raise the error of a workload or a block again, because the test has caught it."""
        raise_first([error for error in self._verdicts if may_reject or rejection_of(error) is None])

    def _check_blocks(self) -> None:
        """Refuse a wrong use of `faults` in a function that has returned."""
        self._custom_faults.raise_error()  # the test may have caught it, and its later faults were skipped
        states = [block.state for block in self._blocks]
        if BlockState.UNUSED in states:
            raise TypeError("`world.faults()` injects nothing by itself; write `with world.faults():`")
        if self._consistency_block and not self._consistency_block.has_ended:
            raise TypeError("`world.check_consistency()` checks nothing by itself; write it after `with`")
        if BlockState.FAILED in states:
            raise TypeError(
                "an AssertionError has left `world.faults` with its faults active; catch it inside the block"
            )

    def _wait_for_services(self) -> None:
        if error := self._recovery.first_error():
            self._verdicts.append(error)
            raise error

    def _open_block(
        self, kinds: Sequence[str], peers: Sequence[str], outage_ns: int = MAX_SHORT_NS, **fields: object
    ) -> None:
        """Tell the search that faults of `kinds` may hit `peers` from now on.

        `fields` are the optional fields of `FaultsBegan`. With `statements`, faults can also strike at
        the services' SQLite statements.
        """
        if self._has_open_block or self._manual_faults.is_partitioned:
            raise ArgumentError("world.faults", _OVERLAP_ERROR)
        # A fault would have no effect on a service that the test has killed.
        service_peers = [peer for peer in peers if peer not in (*self._manual_faults.killed_peers, TEST_PEER)]
        is_alone = list(peers) == [TEST_PEER]
        if is_alone:
            test_peer_kinds = [kind for kind in kinds if kind in _TEST_PEER_FAULTS]
        elif TEST_PEER in peers:
            # The test is a client here, and pausing it would only make its own timeouts expire.
            test_peer_kinds = [kind for kind in kinds if kind == Stall.kind]
        else:
            test_peer_kinds = []
        record(
            FAULTS_BEGAN,
            faults=test_peer_kinds if is_alone else kinds,
            peers=service_peers,
            own_faults=test_peer_kinds,
            is_alone=is_alone,
            outage_ns=outage_ns,
            **fields,
        )
        STALL_GATE.is_open = Stall.kind in test_peer_kinds
        if test_peer_kinds:
            # The reply is irrelevant: this process learns of its faults only when it waits for the engine.
            call(GetFaultTimeLeft())

    def _begin_test(self, inputs: ExampleInputs) -> None:
        """Mark the start of the test function. Without services, also allow faults from here on.

        That implicit block never ends, because threads can outlive the function and still race.
        """
        self._inputs = inputs
        if not self._system.services and self._system.test.faults:
            self._open_block(_TEST_PEER_FAULTS, [TEST_PEER])

    def _peers(self, names: Sequence[str]) -> list[str]:
        groups = [(name,) if name == TEST_PEER else self._system.peers(name) for name in names]
        return [peer for group in groups for peer in group]

    def _start_all(self) -> None:
        self._readiness.start_all()


def _operator_of(service: Service | None) -> type | None:
    if service is None or not service.operator:
        return None
    from simharness.services.guest.operators.by_name import OPERATORS  # noqa: PLC0415  # slow to import

    return OPERATORS[service.operator]
