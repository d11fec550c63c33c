"""A service test in a scenario: its table `[test]`, its peer and its events (rulings SV1 to SV6)."""

from enum import StrEnum
from typing import Final, Literal

import msgspec

from simharness.simulator.process_formats.consistency import CHECK_BEGAN, STATE_COMPARED, ConsistencyTrial
from simharness.simulator.process_formats.interactions import INTERACTION

TEST_PEER: Final = "test"
"""The peer that runs the test function."""
PROJECT_FILES: Final = ("pyproject.toml", "pytest.ini", "setup.cfg", "tox.ini")
"""The nearest folder with one of these is the project of a test module."""
DJANGO_SETTINGS: Final = "DJANGO_SETTINGS_MODULE"

INNER_SESSION: Final = "simharness.pytest_plugin.guest.inner_session"
"""The module whose function `run_session` runs an existing test."""
TEST_ARGUMENT: Final = "test"
"""The only argument of an existing test: its node id, after the name of its file."""
DEFAULT_STALL_MS: Final = 20
"""The longest stall of an existing test. Longer ones mostly make sound tests miss their timeouts."""

TEST_IMPORTED: Final = "TestImported"
"""The event with the `system` that the peer finds in the module of the test. See `ServiceSystem.outline`."""
TEST_BEGAN: Final = "TestBegan"
"""The event with `function` and `arguments`. All services are ready, and the function `prepared_by`, if any, has returned."""
TEST_RETURNED: Final = "TestReturned"
TEST_REJECTED: Final = "TestRejected"
"""The event of a test that stops before its `assert` statements. It has a `Rejection` as `cause`, and a `reason`."""
SERVICE_READY: Final = "ServiceReady"
"""The event with the peer `service`, also after a restart."""
FAULTS_BEGAN: Final = "FaultsBegan"
"""The event with the `faults` and the `peers` that a block of `world.faults` allows.

`peers` has only services. `own_faults` are the kinds for the peer of the test, and `is_alone` says that the block hits no other.
`outage_ns` is the length of its longest faults.
"""
FAULTS_ENDED: Final = "FaultsEnded"
EVENTS_READ: Final = "EventsRead"
"""The event of the first call of `world.events` for the kind `of`. That kind must occur in some example."""
LINES_VISITED: Final = "LinesVisited"
"""The event with the `lines` at which a test with `max_stall_ns` could have stalled. Each is a `VisitedLine`."""

MISTAKES: Final = (
    *(AssertionError, AttributeError, IndexError, KeyError, NameError, NotImplementedError),
    *(RecursionError, TypeError, UnboundLocalError, ValueError, ZeroDivisionError),
)
"""Errors that show a bug, whatever they are raised from. Their subclasses do not count: clients derive their errors from them."""


class Rejection(StrEnum):
    """Why a test stops without a verdict."""

    ASSUME = "assume"
    NOTHING_TO_JUDGE = "nothing to judge"
    """A checker has had nothing to judge. This counts as a failed `assume`."""
    SKIP = "skip"
    XFAIL = "xfail"
    EXIT = "exit"
    OTHER_PEERS = "other peers"
    """The system in the code has other peers than the scenario, as when a saved file is older than the code."""
    OTHER_PARAMETERS = "other parameters"
    """The function does not take the arguments of the scenario."""
    CANNOT_CHECK = "cannot check"
    """`world.check_consistency` is used wrongly, or cannot record a request."""
    NOT_IMPORTED = "not imported"
    """The module of the test fails to import in its peer."""
    NOT_RUN = "not run"
    """pytest has not collected an existing test in the peer, or has ended before that test."""


def is_test_event(kind: str) -> bool:
    """Tell whether a service test records a kind of events by itself. Reports leave these out."""
    return kind in (
        TEST_IMPORTED,
        TEST_BEGAN,
        TEST_RETURNED,
        SERVICE_READY,
        FAULTS_BEGAN,
        FAULTS_ENDED,
        EVENTS_READ,
        LINES_VISITED,
        CHECK_BEGAN,
        STATE_COMPARED,
        INTERACTION,
    )


class VisitedLine(msgspec.Struct, kw_only=True):
    """A line at which the peer of a test could have stalled."""

    line: str
    """As `Stall.line` has it."""
    visits: int = 0
    is_own: bool
    """Whether it belongs to the test or its project, and not to an installed package."""
    is_concurrent: bool = False
    """Whether it was reached beside another thread, or by an event loop."""


RestartPolicy = Literal["on-failure", "always", "no"]
"""After which exits a service starts again."""


class ServiceDecl(msgspec.Struct, frozen=True, kw_only=True):
    """One service of a test. Its replicas are peers of the scenario, which say what they run."""

    replicas: int = 1
    restart: RestartPolicy = "on-failure"
    stop_grace_ns: int | None = None
    """A search sends SIGKILL this long after the stop signal. If unset, the service must exit by itself."""


class PytestDecl(msgspec.Struct, frozen=True, kw_only=True):
    """The table `[test.pytest]`: the session of pytest that runs an existing test in the peer."""

    file: str
    """The file that it collects."""
    arguments: tuple[str, ...] = ()
    """Its other command-line arguments."""
    directory: str = "."
    """Its working directory, which is a real one."""
    imports_from_directory: bool = False
    """Whether that directory is on the search path, as with `python -m pytest`."""


class ServiceTestDecl(msgspec.Struct, frozen=True, kw_only=True):
    """The table `[test]`: a function drives the scenario. The run ends when it returns, and `duration_ns` is its timeout."""

    function: str = ""
    """`module:function`. It is empty for an existing test, which has `pytest` instead."""
    arguments: dict[str, str] = {}
    """The value of each parameter, as Python."""
    seed: int = 0
    """The seed of the example. It takes effect when the test function begins; until then only that of the scenario counts."""
    latency_ns: int = 0
    """The latency of all direct links from then on. With 0 they keep theirs."""
    max_stall_ns: int | None = None
    """If set, a search only stalls the peer of the test, each time for at most so long. No other peer gets a fault."""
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
    return (service,) if replicas == 1 else tuple([f"{service}-{number + 1}" for number in range(replicas)])
