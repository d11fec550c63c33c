"""How a service test appears in a scenario file (the `[test]` table) and in a run's events.

A service test runs real services as simulated peers, and drives them from a test function. That
function runs inside the simulation too, in the *test peer*. An *existing test* is an ordinary
pytest test under `pytest --simulate`; for those, the test peer runs a whole pytest session. A search
runs the test many times with different seeds and faults, and each run is an *example*.

The `services` package implements all this. Field and event names here are part of the file formats.
"""

from enum import StrEnum
from typing import Final, Literal

import msgspec

from simharness.simulator.process_formats.consistency import CHECK_BEGAN, STATE_COMPARED, ConsistencyTrial
from simharness.simulator.process_formats.interactions import INTERACTION

TEST_PEER: Final = "test"
"""The peer that runs the test function."""
PROJECT_FILES: Final = ("pyproject.toml", "pytest.ini", "setup.cfg", "tox.ini")
"""A test module's project root is the nearest folder that contains one of these files."""
DJANGO_SETTINGS: Final = "DJANGO_SETTINGS_MODULE"

INNER_SESSION: Final = "simharness.pytest_plugin.guest.inner_session"
"""The module whose function `run_session` runs an existing test."""
TEST_ARGUMENT: Final = "test"
"""The name of an existing test's only argument, which holds the part of its node id after the file name."""
DEFAULT_STALL_MS: Final = 20
"""The default maximum stall in an existing test. Longer stalls mostly make correct tests time out."""

# The event kinds of a service test.
TEST_IMPORTED: Final = "TestImported"
"""The test peer imported the test module. `system` is the `ServiceSystem.outline` that it found there."""
TEST_BEGAN: Final = "TestBegan"
"""The test `function` starts with its `arguments`.

All services are ready, and any `prepared_by` has returned.
"""
TEST_RETURNED: Final = "TestReturned"
TEST_REJECTED: Final = "TestRejected"
"""The test stopped without a verdict. `cause` is a `Rejection`, and `reason` explains it."""
SERVICE_READY: Final = "ServiceReady"
"""The peer named in `service` became ready, after its first start or a restart."""
FAULTS_BEGAN: Final = "FaultsBegan"
"""The test entered a `world.faults` block. The fields are:

- `faults`: the fault kinds that the block allows.
- `peers`: the service peers that faults may hit.
- `own_faults`: the fault kinds that may hit the test peer.
- `is_alone`: whether the test peer is the only target.
- `outage_ns`: the duration of the longest faults.
- `ranges`, if the block sets options such as `duration_ms`: a sample of the values of each.
- `events`, if the block names the events that trigger faults: their kinds, or None for no triggers.
- `has_leader`, if the block has a function that names the leader.
"""
LEADER_NAMED: Final = "LeaderNamed"
"""The function of a `world.faults` block, or a client's `is_leader`, has named a new `leader`.

It is None if the previous leader has denied its role.
"""
WORKLOAD_ENDED: Final = "WorkloadEnded"
"""The body of a `world.faults` block has ended. The block stays open for background work and recoveries."""
FAULTS_ENDED: Final = "FaultsEnded"
WORKLOAD_FAILED: Final = "WorkloadFailed"
"""`world.check_workload` has found a violation, and fails the test next. The fields are those of its `Judgement`:

- `note`: what is wrong, in one sentence.
- `operations`: the `id` of each operation that proves it, as in the `Operation` events of the test peer.
- `reasons`: for a cycle, why each of them must precede the next one. Otherwise it is empty.
"""
IS_WORKLOAD_VERDICT: Final = "is_workload_verdict"
"""The field that marks the `ProgramFailed` event which follows from a `WorkloadFailed` event."""
FAULT_INJECTED: Final = "FaultInjected"
"""The test injected `fault` by hand. The record of the mutation does not say who asked for it."""
EVENTS_READ: Final = "EventsRead"
"""The test first asked `world.events` for the event kind in the field `of`.

Some example must record that kind.
"""
LINES_VISITED: Final = "LinesVisited"
"""`lines` has a `VisitedLine` for each line at which a test with `max_stall_ns` could have stalled."""

MISTAKES: Final = (
    AssertionError,
    AttributeError,
    IndexError,
    KeyError,
    NameError,
    NotImplementedError,
    RecursionError,
    TypeError,
    UnboundLocalError,
    ValueError,
    ZeroDivisionError,
)
"""Exception types that indicate a bug, whichever exception caused them.

Subclasses do not count, because client libraries derive their own errors from these types.
"""


class Rejection(StrEnum):
    """Why a test stops without a verdict."""

    ASSUME = "assume"
    NOTHING_TO_JUDGE = "nothing to judge"
    """A checker found no cases to judge. This counts as a failed `assume`."""
    SKIP = "skip"
    XFAIL = "xfail"
    EXIT = "exit"
    OTHER_PEERS = "other peers"
    """The code and the scenario declare different peers, for example because a saved file is out of date."""
    OTHER_PARAMETERS = "other parameters"
    """The function does not take the arguments of the scenario."""
    CANNOT_CHECK = "cannot check"
    """The check in the field `where`, such as `world.check_workload`, is used wrongly or cannot record a request."""
    NEEDS_EXECUTABLES = "needs executables"
    """The peers are programs, and the test has entered `world.check_consistency`."""
    NOT_IMPORTED = "not imported"
    """The test peer could not import the test module."""
    NOT_RUN = "not run"
    """The pytest session in the test peer did not collect the existing test, or ended before running it."""


def is_test_event(kind: str) -> bool:
    """Tell whether an event kind is the harness's own bookkeeping, which reports omit."""
    return kind in (
        TEST_IMPORTED,
        TEST_BEGAN,
        TEST_RETURNED,
        SERVICE_READY,
        FAULTS_BEGAN,
        LEADER_NAMED,
        WORKLOAD_ENDED,
        FAULTS_ENDED,
        WORKLOAD_FAILED,
        FAULT_INJECTED,
        EVENTS_READ,
        LINES_VISITED,
        CHECK_BEGAN,
        STATE_COMPARED,
        INTERACTION,
    )


class VisitedLine(msgspec.Struct, kw_only=True):
    """A line of code at which the test peer could have stalled."""

    line: str
    """In the format of `Stall.line`."""
    visits: int = 0
    is_own: bool
    """Whether the line belongs to the test's project rather than to an installed package."""
    is_concurrent: bool = False
    """Whether the line ran in an event loop, or while another thread existed."""


RestartPolicy = Literal["on-failure", "always", "no"]
"""When a service is restarted after it exits."""


class ServiceDecl(msgspec.Struct, frozen=True, kw_only=True):
    """One service of a test. Each replica is a peer of the scenario, and the peer declares what it runs."""

    replicas: int = 1
    restart: RestartPolicy = "on-failure"
    stop_grace_ns: int | None = None
    """A search sends SIGKILL this long after the stop signal. If unset, the service must exit by itself."""


class PytestDecl(msgspec.Struct, frozen=True, kw_only=True):
    """The table `[test.pytest]`: the pytest session that runs an existing test in the test peer."""

    file: str
    """The test file to collect."""
    arguments: tuple[str, ...] = ()
    """Further command-line arguments for pytest."""
    directory: str = "."
    """The working directory, on the real file system."""
    imports_from_directory: bool = False
    """Whether that directory is on the search path, as with `python -m pytest`."""


class ServiceTestDecl(msgspec.Struct, frozen=True, kw_only=True):
    """The table `[test]`: a function drives the scenario.

    The run ends when it returns, and `duration_ns` is its timeout.
    """

    function: str = ""
    """`module:function`. It is empty for an existing test, which has `pytest` instead."""
    arguments: dict[str, str] = {}
    """The value of each parameter, as Python source code."""
    seed: int = 0
    """The example's seed, which takes effect when the test function begins.

    Start-up uses only the scenario's seed.
    """
    latency_ns: int = 0
    """The latency of all direct links once the test function begins. 0 leaves the links unchanged."""
    max_stall_ns: int | None = None
    """If set, a search injects only stalls of at most this length, and only into the test peer."""
    django_settings: str | None = None
    """The settings module of pytest-django, for a test module that does not import without it."""
    services: dict[str, ServiceDecl] = {}
    pytest: PytestDecl | None = None
    """If set, the peer runs an existing test, and only pytest decides whether it fails."""
    consistency: ConsistencyTrial | None = None
    """If set, this trial replaces the rest of the function inside `world.check_consistency`."""

    @property
    def module(self) -> str:
        """The module of `function`."""
        return self.function.partition(":")[0]

    def service_by_peer(self) -> dict[str, str]:
        """Return the name of the service of each replica."""
        return {peer: name for name, service in self.services.items() for peer in replica_ids(name, service.replicas)}


def replica_ids(service: str, replicas: int) -> tuple[str, ...]:
    """Return the ids of the peers of a service: its name if there is one replica, else `api-1`, `api-2` and so on."""
    if replicas == 1:
        return (service,)
    return tuple([f"{service}-{number}" for number in range(1, replicas + 1)])
