"""The table `[test]` of a scenario file. Its field names are part of the file format.

A service test runs real services as simulated peers, and drives them from a test function. That
function runs inside the simulation too, in the *test peer*. An *existing test* is an ordinary
pytest test under `pytest --simulate`; for those, the test peer runs a whole pytest session. A search
runs the test many times with different seeds and faults, and each run is an *example*. A *trial* is
an example of a consistency check.
"""

from typing import Final, Literal

import msgspec

from simharness.processes.shared.interactions import Site
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS

PROJECT_FILES: Final = ("pyproject.toml", "pytest.ini", "setup.cfg", "tox.ini")
"""A test module's project root is the nearest folder that contains one of these files."""
DJANGO_SETTINGS: Final = "DJANGO_SETTINGS_MODULE"
INNER_SESSION: Final = "simharness.services.guest.inner_session"
"""The module whose function `run_session` runs an existing test."""
TEST_ARGUMENT: Final = "test"
"""The name of an existing test's only argument, which holds the part of its node id after the file name."""
DEFAULT_STALL_MS: Final = 20
"""The default maximum stall in an existing test. Longer stalls mostly make correct tests time out."""

RestartPolicy = Literal["on-failure", "always", "no"]
"""When a service is restarted after it exits."""


class ServiceDecl(msgspec.Struct, frozen=True, kw_only=True):
    """One service of a test. Each replica is a peer of the scenario, and the peer declares what it runs."""

    replicas: int = 1
    restart: RestartPolicy = "on-failure"
    stop_grace_ns: int | None = None
    """A search sends SIGKILL this long after the stop signal. If unset, the service must exit by itself."""
    drawn: tuple[str, ...] = ()
    """For reports: the drawn settings that differ from their defaults. The peers have the values."""
    new_program: str = ""
    """The program that a replica runs after the fault `upgrade`."""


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


TIMEOUT_FACTOR: Final = 10
"""A trial waits for workers several times, so it gets a multiple of the test's timeout."""

Disturbance = Literal["hold", "long_hold", "lose_reply", "lose_request", "crash", "crash_before"]


class TrialFault(msgspec.Struct, frozen=True, kw_only=True):
    """How a trial disturbs its first request at one of the request's statements or messages.

    A `hold` suspends the request just before that point, so that the second request can overtake it.
    A `long_hold` also lets the background work of the second request overtake it.
    A `crash` comes after a message, but before a SQLite statement or a file change. `crash_before` prevents a message.
    """

    kind: Disturbance
    site: Site
    """Identifies the point, such as `UPDATE orders` from `web` to `db`."""
    nth: int = 1
    """Which visit to the site is disturbed, counting from 1."""
    write: int = 1
    """1 plus the number of the request's earlier writes. This is the fallback if a code change removes the site."""

    def is_at_point_of(self, other: "TrialFault") -> bool:
        """Tell whether both hit the same visit of the same site."""
        return (self.site, self.nth) == (other.site, other.nth)

    def __str__(self) -> str:
        """Describe the fault, as in `web crashes after UPDATE orders`."""
        verbs = {
            "hold": "is held before",
            "long_hold": "is held longer before",
            "lose_reply": "loses the reply to",
            "lose_request": "loses its connection before",
            "crash": "crashes after" if self.site.type == "request" else "crashes before",
            "crash_before": "crashes before",
        }
        visit = f" (number {self.nth})" if self.nth > 1 else ""
        return f"{self.site.service} {verbs[self.kind]} {self.site.summary or 'a message'}{visit}"


class ConsistencyTrial(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The table `[test.consistency]`: two requests that overlap, or one that a fault hits."""

    requests: tuple[int, ...]
    """The 1-based positions of the requests in the block, in the order in which the trial sends them."""
    names: tuple[str, ...] = ()
    """The names of the requests. Names take precedence, because editing the block shifts the positions."""
    fault: TrialFault | None = None
    has_prelude: bool = False
    """Whether the requests between the two are sent first, because the later one depends on them."""
    writers: tuple[str, ...] = ()
    """The names of the requests that need not write, such as a GET, but did when the trial was made."""
    accepted_differences: tuple[str, ...] = ()
    """The `Difference.subject` of each difference that does not fail the trial."""
    accepted_errors: tuple[str, ...] = ()
    """The same for errors."""

    @property
    def title(self) -> str:
        """The name of all trials with these requests, whichever goes first."""
        names = self.names or [f"request {position}" for position in self.requests]
        in_test_order = [name for _, name in sorted(zip(self.requests, names, strict=True))]
        first = in_test_order[0]
        last = in_test_order[-1]
        if not self.is_race:
            return f"{first} under a fault"
        if first == last:
            return f"{first} twice"
        return f"{first} with {last}"

    @property
    def is_race(self) -> bool:
        """Whether two requests overlap."""
        return len(self.requests) > 1


USUAL_TIMEOUT_SECONDS: Final = 5
"""The default limit for one call of a workload."""
_MIN_ROUND_MS: Final = 500
_MAX_ROUNDS: Final = 60


def round_ns_for(work_ns: int) -> int:
    """Return the time between two rounds of a workload. A slow system gets long examples, which must not cost more steps."""
    return max(_MIN_ROUND_MS, work_ns // NS_PER_MS // _MAX_ROUNDS) * NS_PER_MS


class WorkloadPace(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The table `[test.workload]`: what the search has chosen for `world.check_workload`. 0 keeps a default."""

    age_ns: int = 0
    """How long the clients work before the faults begin."""
    work_ns: int = 0
    """How long new faults may begin, unless the test gives `seconds`."""
    round_ns: int = 0
    """The time between two rounds of steps."""
    timeout_ns: int = 0
    """A shorter limit for a call during the faults, unless the test gives `timeout_seconds`."""

    @property
    def length_ns(self) -> int:
        """How much longer it makes a run, at most."""
        return self.age_ns + self.work_ns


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
    workload: WorkloadPace | None = None

    @property
    def module(self) -> str:
        """The module of `function`."""
        return self.function.partition(":")[0]

    def service_by_peer(self) -> dict[str, str]:
        """Return the name of the service of each replica."""
        return {peer: name for name, service in self.services.items() for peer in replica_ids(name, service.replicas)}

    def new_programs(self) -> dict[str, str]:
        """Return the `new_program` of each replica whose service has one."""
        programs = {peer: self.services[name].new_program for peer, name in self.service_by_peer().items()}
        return {peer: program for peer, program in programs.items() if program}


def replica_ids(service: str, replicas: int) -> tuple[str, ...]:
    """Return the ids of the peers of a service: its name if there is one replica, else `api-1`, `api-2` and so on."""
    if replicas == 1:
        return (service,)
    return tuple([f"{service}-{number}" for number in range(1, replicas + 1)])


def table_of(scenario: Scenario) -> ServiceTestDecl:
    """Return the table `[test]` of a service test's scenario."""
    assert isinstance(scenario.test, ServiceTestDecl)
    return scenario.test


def pace_of(scenario: Scenario) -> WorkloadPace:
    """Return the table `[test.workload]` of a service test's scenario, or its defaults."""
    return table_of(scenario).workload or WorkloadPace()


def with_pace(scenario: Scenario, pace: WorkloadPace | None) -> Scenario:
    """Return a service test's scenario with another table `[test.workload]`. Its duration stays."""
    return msgspec.structs.replace(scenario, test=msgspec.structs.replace(table_of(scenario), workload=pace))


def with_seed(scenario: Scenario, seed: int) -> Scenario:
    """Return a service test's scenario with another seed for the part of the run after the start."""
    return msgspec.structs.replace(scenario, test=msgspec.structs.replace(table_of(scenario), seed=seed))


def with_trial(scenario: Scenario, trial: ConsistencyTrial | None) -> Scenario:
    """Return a service test's scenario with another table `[test.consistency]`."""
    return msgspec.structs.replace(scenario, test=msgspec.structs.replace(table_of(scenario), consistency=trial))


def trial_of(scenario: Scenario) -> ConsistencyTrial | None:
    """Return the trial that a scenario runs, or None if it is no consistency check. It needs no table `[test]`."""
    return None if scenario.test is None else table_of(scenario).consistency
