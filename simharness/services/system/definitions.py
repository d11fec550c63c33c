"""`sim.service` and `sim.system`, which describe the system under test much as Docker Compose does.

Each replica of a service becomes a *peer*, a simulated machine. The test function runs in one more
peer, the *test peer*, which imports the test module a second time. These functions therefore only
validate and store their arguments. `services/scenarios.py` later turns them into a scenario.
"""

import dataclasses
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from difflib import get_close_matches
from functools import wraps
from graphlib import CycleError, TopologicalSorter
from inspect import Parameter, isasyncgenfunction, iscoroutinefunction, isgeneratorfunction, signature, unwrap
from itertools import product
from os import PathLike
from pathlib import PurePath
from types import FunctionType
from typing import Any, Final, Literal, ParamSpec

from simharness.processes.net.names import service_of
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.shared.service_table import RestartPolicy, replica_ids
from simharness.services.system.ready_line import ReadyLine
from simharness.services.system.settings import Recipe, Threshold, filled, strategies_in, texts_of_strategies
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.support.checked import check_arguments
from simharness.support.errors import ArgumentError
from simharness.support.value_types import PositiveInt

_P = ParamSpec("_P")

CommandLine = str | Sequence[str]
"""A line for a shell, or the words of a command."""
Env = Mapping[str, str | int]
Ready = int | str | ReadyLine | Callable[[str], object] | None

_MAX_GRACE_SECONDS: Final = 86_400
_SHELL_SYNTAX: Final = re.compile(r"[$&|;<>`\n]|^\s*\w+=")
"""Matches what only a shell can run: expansions, operators, several lines, or a leading `NAME=`."""
_WORD_PART: Final = r"""(?:\$\{[^{}]*\}|>&|'[^']*'|"[^"\\`]*"|[^\s'"\\;&|(){}`#])"""
"""One piece of a shell word: `${...}`, `>&`, a quoted string, or an ordinary character."""
_LAST_COMMAND: Final = re.compile(  # with atomic groups, since possessive ones are broken before Python 3.11.5
    rf"(?:(?>(?:{_WORD_PART}| )+)(?:&&|;))* *"  # earlier commands
    rf"(?>(?:\w+={_WORD_PART}* *)*)"  # the last command's variable assignments
    rf"(?P<last>(?=[\w./$])(?>(?:{_WORD_PART}| )+))"
)
"""Matches simple commands joined by `&&` or `;`. The group `last` starts where `exec` can be inserted."""
_NEEDS_SHELL: Final = re.compile(
    r"(?:^|[;&]|=\S* ) *(?:trap|exec|eval|exit|wait|command|read|done|fi)(?!\S)"
    r"|(?:^|[;&]|=\S* ) *(?:\.|cd|export|set|unset|umask|ulimit) [^;&]*$"
)
"""Matches shell control flow, or a builtin as the last command."""
_COMMAND_NAME: Final = re.compile(r"\w[\w.:-]*", re.ASCII)
_IDLE_COMMAND: Final = ("sleep", "infinity")
"""The main command of a service that has only `commands`. It keeps the machine up until the stop signal."""
_PORTS: Final = range(1, 65_536)
_NEVER_DRAWN: Final = (
    *("replicas", "ready", "ready_seconds", "after", "faults", "ports", "restart", "stop_grace_seconds"),
    *("executable", "file_faults", "private_sqlite", "install", "rejoin_env", "power_loss", "writable", "user"),
    *("password", "database"),
)
"""The test peer or the search reads these options once."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class SqlLogin:
    """An account that may read all tables of a database server."""

    dialect: Literal["postgres", "mariadb"]
    port: int
    user: str
    password: str = ""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Service:
    """The description of one service. `sim.service` and the presets return it, and `sim.system` takes it.

    Its fields are the arguments of `sim.service`, and some that only presets set.

    Example:
        >>> def memcached(**options) -> sim.Service:  # a custom preset
        ...     return sim.service("memcached -p 11211", ready=11211, **options)
        >>> shop = sim.system(cache=memcached(replicas=2))
    """

    command: tuple[str, ...] | Callable[[str, Sequence[str]], CommandLine]
    commands: Mapping[str, tuple[str, ...]]
    env: Mapping[str, str]
    env_file: str | None
    setup: tuple[tuple[str, ...], ...]
    ready: Ready
    ready_seconds: int
    after: tuple[str, ...]
    ports: tuple[int, ...]
    replicas: int
    restart: RestartPolicy
    stop_grace_seconds: int | None
    faults: bool
    file_faults: bool
    private_sqlite: tuple[str, ...]
    executable: bool
    install: str
    rejoin_env: Mapping[str, str] | None = None
    settings: Mapping[str, Any]
    usual_port: int | None = None
    """A preset's standard port. `pytest --simulate` publishes it unless the service has `ports`."""
    client_env: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """Environment variables that point a preset's clients to `localhost`. `pytest --simulate` sets them for the test."""
    version_command: tuple[str, ...] = ()
    """A command that prints a preset's server version without starting the server. `simharness doctor` runs it."""
    sql_login: SqlLogin | None = None
    """How a consistency check reads the tables of a preset's server."""
    operator: str = ""
    """The name of a preset's client class for a workload, with `status` and the actions."""
    thresholds: tuple[Threshold["Service"], ...] = ()
    """The settings that a preset draws if it is the subject of a workload."""
    recipe: Recipe["Service"] | None = None
    """Builds the service with other values, if some of its arguments are strategies."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ServiceSystem:
    """The services under test, by host name. `sim.system` returns it, and `sim.test` takes it.

    Example:
        >>> cluster = sim.system(store=sim.etcd(replicas=3))
        >>> cluster.peers("store")
        ('store-1', 'store-2', 'store-3')
    """

    services: Mapping[str, Service]
    env: Mapping[str, str]
    env_file: str | None
    timeout_seconds: int
    test: Service
    """The test peer's settings. Its command is unused."""
    prepare: Callable[[Any], object] | None
    shared_starts: bool
    directory: str | None = None
    drawn_services: Mapping[str, Service] = dataclasses.field(default_factory=dict)
    """The service of each replica that has drawn settings.

    :meta private:
    """

    def peers(self, name: str) -> tuple[str, ...]:
        """Return a service's peers, such as `api-1` and `api-2`. A replica name selects only that replica.

        Raises:
            InputError: If the name is unknown.
        """
        if name in self.services:
            return replica_ids(name, self.services[name].replicas)
        if service_of(name) in self.services and name in self.peers(service_of(name)):
            return (name,)
        raise ArgumentError(f"service {name!r}", f"no such service; choose from {', '.join(self.services)}")

    @property
    def by_peer(self) -> dict[str, Service]:
        """The service of each peer."""
        by_peer = {peer: service for name, service in self.services.items() for peer in self.peers(name)}
        return by_peer | dict(self.drawn_services)

    def service_with_command(self, name: str) -> str:
        """Return the name of the service that has this entry in its `commands`.

        :meta private:
        """
        owners = {command: owner for owner, service in self.services.items() for command in service.commands}
        if name in owners:
            return owners[name]
        if owners:
            rule = f"no such command; choose from {', '.join(owners)}. Pass each argument as another string"
        else:
            rule = (
                'no service has commands. Declare one, as in `sim.service(..., commands={"renew": "python renew.py"})`'
            )
        raise ArgumentError(f"world.run({name!r})", rule)

    def outline(self) -> dict[str, str]:
        """Return the options that the test peer reads from its own import of the module, such as `api.replicas`.

        :meta private:
        """
        options = {
            f"{name}.{option}": getattr(service, option)
            for name, service in self.services.items()
            for option in ("replicas", "ready", "ready_seconds", "after", "faults")
        }
        for name, service in self.services.items():
            if service.commands:
                options[f"{name}.commands"] = sorted(service.commands)
        options["prepare"] = self.prepare
        return {option: "a function" if callable(value) else repr(value) for option, value in options.items()}


@dataclasses.dataclass(frozen=True, kw_only=True)
class ServiceTest:
    """A test function with its system. The decorated function has it as the attribute `service_test`."""

    function: Callable[..., Any]
    system: ServiceSystem
    strategies: Mapping[str, Any]
    decorators: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The attributes that `@settings`, `@seed` and `@example` have set."""

    @property
    def takes_world(self) -> bool:
        """Whether the first parameter receives the `World`. Without services, it must be named `world` for that."""
        return bool(self.system.services) or next(iter(signature(self.function).parameters), None) == "world"

    @property
    def parameters(self) -> list[Parameter]:
        """The parameters of the function, apart from the world."""
        parameters = list(signature(self.function).parameters.values())
        return parameters[1:] if self.takes_world else parameters

    @property
    def namespace(self) -> dict[str, Any]:
        """The variables of the module that defines the function."""
        return unwrap(self.function).__globals__  # type: ignore[no-any-return]  # it is a function

    def bound_name(self) -> str:
        """Return the module-level name by which the test peer can look up this test.

        Raises:
            InputError: If there is none.
        """
        for name, value in self.namespace.items():
            if self.is_own_wrapper(value):
                return name
        rule = (
            "must have a name at the top level of the module that defines it, so that its peer can import it. "
            "Put decorators that wrap it, such as `mock.patch`, below `@sim.test`, and remove `@given`"
        )
        raise ArgumentError(self.function.__qualname__, rule)

    def is_own_wrapper(self, value: object) -> bool:
        """Return whether `value` is this test's `sim.test` wrapper, rather than a decorator's copy of it."""
        attributes = value.__dict__ if isinstance(value, FunctionType) else {}
        return attributes.get("service_test") is self and attributes.get("service_wrapper") is value

    def take_decorators(self, decorated: Callable[..., Any]) -> None:
        """Move Hypothesis' attributes into `decorators`, since its pytest plugin rejects them without `@given`."""
        names = [name for name in decorated.__dict__ if name.startswith(("_hypothesis_", "hypothesis_"))]
        self.decorators.update({name: decorated.__dict__.pop(name) for name in names})


def with_strategies(build: Callable[_P, Service]) -> Callable[_P, Service]:
    """Let a function that describes a service take Hypothesis strategies. The service gets their defaults, and a recipe."""

    @wraps(build)
    def build_with_defaults(*positional: _P.args, **keywords: _P.kwargs) -> Service:
        __tracebackhide__ = True
        recipe = Recipe(build, dict(enumerate(positional)) | keywords)
        for text in texts_of_strategies(recipe.arguments):
            rule = f"{text!r} has a strategy as text. Draw the whole word, as in `st.sampled_from(['--a=1', '--a=2'])`"
            raise ArgumentError(f"sim.{build.__name__}", rule)
        places = [place for place, _ in strategies_in(recipe.arguments)]
        if not places:
            return build(*positional, **keywords)
        for option, *_ in places:
            _require(option not in _NEVER_DRAWN, str(option), "a plain value, not a strategy", f"sim.{build.__name__}")
        return dataclasses.replace(recipe.with_values({}), recipe=recipe)

    return build_with_defaults


@with_strategies
def service(
    command: CommandLine | Callable[[str, Sequence[str]], CommandLine] | None = None,
    *,
    commands: Mapping[str, CommandLine] | None = None,
    ready: Ready = None,
    after: str | Sequence[str] = (),
    ports: Sequence[int] = (),
    replicas: PositiveInt = 1,
    env: Env | None = None,
    env_file: str | PathLike[str] | None = None,
    setup: str | Sequence[CommandLine] = (),
    restart: Literal["on-failure", "always", "no"] = "on-failure",
    stop_grace_seconds: int | None = None,
    faults: bool = True,
    file_faults: bool = True,
    private_sqlite: str | Sequence[str] = (),
    ready_seconds: PositiveInt = 30,
    executable: bool = False,
    install: str = "",
    rejoin_env: Env | None = None,
    **settings: Any,
) -> Service:
    """Describe a service for `system`. Paths are relative to the test module's directory.

    A word of the command, a variable of `env` and a preset's setting may be a Hypothesis strategy, whose simplest value
    is the default. None leaves the item out. A strategy for the program gives mixed versions and rolling upgrades.

    Args:
        command: A string, an argument list or a function. A string with shell syntax, such as `$PEER` or `&&`, runs in a shell.
            A function takes the replica's name and all replica names, and returns the command.
            Omit it if the service has only `commands`.
        commands: Commands that `World.run` starts on the service's machine, such as a cron job, by name. Requires Linux.
        ready: A TCP port to wait for, a string to expect in the output, or a predicate that takes the host name.
            With None, the service is ready once it has started.
        after: The services that must be ready before this one starts.
        ports: TCP ports that the test function can also reach on `localhost`. Other services use the host name.
        replicas: The number of copies. They are called `NAME-1`, `NAME-2` and so on, and `NAME` resolves to all of them.
        env: Environment variables, added to the system's.
        env_file: A file of `NAME=value` lines, which `env` overrides. Saved files store its path but not its values.
        setup: Commands that prepare the disk before the first start. Their result is cached.
        restart: The restart policy. A restart follows the exit by one virtual second.
        stop_grace_seconds: Send SIGKILL this many virtual seconds after SIGTERM, as `docker stop` does.
            With None, a shutdown that hangs fails the test.
        faults: Whether `world.faults` may hit it. Pass False for a stub.
        file_faults: Whether the search tries a crash at each file change. Defaults to False for presets.
        private_sqlite: The SQLite files of which each peer should have its own, such as `cache.db` or `*.db`.
            A consistency check refuses any other file that one peer writes and another uses.
        ready_seconds: The test fails if the service is not ready within this many virtual seconds.
        executable: Run the system as Linux executables. Pass True if Python code starts processes or opens sockets from C.
        install: How to install the command. If given, a missing command skips the test instead of failing it.
        rejoin_env: With this, a replica that a workload removes and adds again starts on a new disk, and with these
            variables. Without it, the replica keeps running. Requires Linux.
        settings: Program and executable settings, such as `files`, `volumes`, `tolerate`, `outage_errors` and `power_loss`.

    Raises:
        InputError: If an argument has an invalid type or value.

    Example:
        >>> api = sim.service(
        ...     "uvicorn shop.api:app --host 0.0.0.0 --port 8000",
        ...     ready=8000,
        ...     after="db",
        ...     replicas=2,
        ...     env={"DATABASE_URL": "postgresql://db/postgres"},
        ... )
    """
    __tracebackhide__ = True
    # Not `@checked`, which would trust the presets, although they pass on the user's values.
    plain_arguments = {
        "replicas": replicas,
        "env_file": env_file,
        "restart": restart,
        "file_faults": file_faults,
        "ready_seconds": ready_seconds,
        "executable": executable,
        "install": install,
    }
    check_arguments("sim.service", service, plain_arguments.items())
    _require(_is_valid_ready(ready), "ready", "a port, a string in the output, or a plain function of the host name")
    are_ports = isinstance(ports, list | tuple) and all(_is_port(port) for port in ports)
    _require(are_ports, "ports", "a list of port numbers, such as [5432]")
    is_valid_grace = stop_grace_seconds is None or (
        type(stop_grace_seconds) is int and 0 < stop_grace_seconds <= _MAX_GRACE_SECONDS
    )
    _require(is_valid_grace, "stop_grace_seconds", f"an integer from 1 to {_MAX_GRACE_SECONDS}, or None")
    _require(isinstance(faults, bool), "faults", "True or False; `world.faults` chooses the kinds")
    private_files = as_tuple(private_sqlite, "private_sqlite")
    are_paths = all(isinstance(pattern, str) and PurePath(pattern).parts for pattern in private_files)
    _require(are_paths, "private_sqlite", 'a list of paths or patterns, such as ["cache.db"]')
    for name in settings:
        _check_setting_name(name)
    if command is None:
        _require(commands, "command", 'a command, such as "python -m shop.api", unless the service has `commands`')
        command = _IDLE_COMMAND
    return Service(
        command=command if callable(command) else service_words(command),
        commands=_normalize_commands(commands),
        env=_normalize_env(env),
        env_file=None if env_file is None else str(env_file),
        setup=tuple([words_of(line, "setup") for line in as_tuple(setup, "setup")]),
        ready=ready,
        ready_seconds=ready_seconds,
        after=as_tuple(after, "after"),
        ports=tuple(ports),
        replicas=replicas,
        restart=restart,
        stop_grace_seconds=stop_grace_seconds,
        faults=faults,
        file_faults=file_faults,
        private_sqlite=private_files,
        executable=executable or rejoin_env is not None,
        install=install,
        rejoin_env=None if rejoin_env is None else _normalize_env(rejoin_env, "rejoin_env"),
        settings=settings,
    )


_SETTINGS: Final = (
    *("files", "volumes", "tolerate", "outage_errors", "power_loss", "stop_signal", "base_steps"),
    *("preload", "shares_imports", "writable", "thread_order", "turn_seconds", "max_busy_calls", "decoder"),
)
"""The extra options of `service`, which are passed on to the peer's host."""
_COMPOSE_NAMES: Final = {"depends_on": "after", "environment": "env", "healthcheck": "ready"}
"""Our names for Docker Compose's options, to suggest in error messages."""


def _is_port(value: object) -> bool:
    return type(value) is int and value in _PORTS


def _is_valid_ready(ready: object) -> bool:
    if isinstance(ready, str):
        return bool(ready.strip())
    if callable(ready):
        return not iscoroutinefunction(ready)
    return ready is None or isinstance(ready, ReadyLine) or _is_port(ready)


def _check_setting_name(name: str) -> None:
    _require(name not in ("directory", "working_dir", "cwd"), name, 'given as `sim.system(directory=".")`')
    if name not in _SETTINGS:
        known_names = [*_SETTINGS, *signature(service).parameters]
        matches = get_close_matches(_COMPOSE_NAMES.get(name, name), known_names, 1)
        rule = f"unknown option. Did you mean {matches[0]}?" if matches else "unknown option; see `help(sim.service)`"
        raise ArgumentError(f"sim.service({name})", rule)


def system(
    *,
    directory: str | PathLike[str] | None = None,
    env: Env | None = None,
    env_file: str | PathLike[str] | None = None,
    prepare: Callable[[Any], object] | None = None,
    shared_starts: bool = True,
    timeout_seconds: PositiveInt = 180,
    test: Mapping[str, Any] | None = None,
    **services: Service,
) -> ServiceSystem:
    """Describe the system under test. Each service's name is also its host name.

    Args:
        directory: Your project, relative to the test module, such as `"."` or `".."`. Commands, `setup` and the test function
            start there, but each peer's writes stay on its own disk. Requires Linux. Defaults to an empty directory.
        env: Environment variables for all services and the test function.
        env_file: A file of `NAME=value` lines, which `env` overrides. Saved files store its path but not its values.
        prepare: A function for setup that all examples share, such as forming a cluster or a warm-up request. It gets the
            `World` once all services are ready, and may be async. Its result becomes `world.prepared`.
            It runs without random faults, and an error in it fails the test. With executables, the process snapshot
            is taken afterwards, so it runs once for many examples.
        shared_starts: If False, each example starts the executables with a different seed. This is slower, but finds
            startup races, such as two replicas that both run a migration.
        timeout_seconds: The test fails if its function does not return within this many virtual seconds, including startup.
        test: Settings for the test peer, named as in `service`: `env`, `env_file`,
            `files`, `volumes`, `writable`, `tolerate`, `preload`, `thread_order`, `turn_seconds`, `max_busy_calls`, `decoder`,
            `executable`, `outage_errors` and `faults`.
        services: The results of `service`, or of a preset such as `postgres`. A library test has none.

    Raises:
        InputError: If a name is invalid or unknown, if `after` has a cycle, or if a port or a command name is used twice.

    Example:
        >>> shop = sim.system(
        ...     db=sim.postgres(),
        ...     api=sim.service("python -m shop.api", ready=8000, after="db"),
        ...     env={"DATABASE_URL": "postgresql://db/postgres"},
        ... )
        >>> from urllib.request import urlopen
        >>> def load_the_application(world):
        ...     world.retry(urlopen, "http://api:8000")
        >>> web = sim.system(api=sim.service("python -m http.server 8000"), prepare=load_the_application)
    """
    __tracebackhide__ = True
    test_peer = _test_peer(test or {})
    is_function = callable(prepare) and not (isgeneratorfunction(prepare) or isasyncgenfunction(prepare))
    _require(prepare is None or is_function, "prepare", "a function of the world, without `yield`", "sim.system")
    is_path = isinstance(directory, str | PathLike) and directory != ""
    _require(directory is None or is_path, "directory", 'a path, such as "."', "sim.system")
    plain_arguments = {"env_file": env_file, "shared_starts": shared_starts, "timeout_seconds": timeout_seconds}
    check_arguments("sim.system", system, plain_arguments.items())
    for name, value in services.items():
        wanted = "the result of `sim.service(...)` or of a preset"
        if name in (*_SETTINGS, *signature(service).parameters):
            wanted = f"given to a service or a preset, as in `sim.redis({name}=...)`"
        _require(isinstance(value, Service), name, wanted, "sim.system")
        is_unreserved = name not in (TEST_PEER, "localhost") and service_of(name) == name
        _require(
            is_unreserved, name, f"renamed: `{TEST_PEER}`, `localhost` and replica suffixes are reserved", "sim.system"
        )
        _require(is_valid_id(name), name, f"a host name: {ID_RULE}", "sim.system")
        for dependency in value.after:
            _require(
                dependency in services,
                f"{name}.after",
                f"among {', '.join(services)}, not {dependency!r}",
                "sim.system",
            )
    _check_ports(services)
    _check_command_names(services)
    try:
        TopologicalSorter({name: value.after for name, value in services.items()}).prepare()
    except CycleError as error:
        raise ArgumentError("sim.system(after)", f"has a cycle: {', '.join(error.args[1])}") from None
    file = None if env_file is None else str(env_file)
    return ServiceSystem(
        services=services,
        env=_normalize_env(env),
        env_file=file,
        timeout_seconds=timeout_seconds,
        test=test_peer,
        prepare=prepare,
        shared_starts=shared_starts,
        directory=None if directory is None else str(directory),
    )


def _check_ports(services: Mapping[str, Service]) -> None:
    owners: dict[int, str] = {}
    for name, value in services.items():
        for peer, port in product(replica_ids(name, value.replicas), value.ports):
            if port in owners:
                rule = f"{owners[port]} and {peer} both publish port {port}. Only one peer can use each localhost port"
                raise ArgumentError(f"sim.system({name}.ports)", rule)
            owners[port] = peer


def _check_command_names(services: Mapping[str, Service]) -> None:
    owners: dict[str, str] = {}
    for name, value in services.items():
        for command in value.commands:
            if command in owners:
                rule = f"{owners[command]} also has a command {command!r}. Rename one, so that `world.run` can tell them apart"
                raise ArgumentError(f"sim.system({name}.commands)", rule)
            owners[command] = name


def _test_peer(settings: Mapping[str, Any]) -> Service:
    """Validate the test peer's settings. That peer never restarts, so some service options do not apply."""
    wanted = f'a dictionary, such as {{"env": ...}}. The service names `{TEST_PEER}` and `localhost` are reserved'
    _require(isinstance(settings, Mapping), TEST_PEER, wanted, "sim.system")
    allowed = ["env", "env_file", "executable", "faults"]
    allowed += [name for name in _SETTINGS if name not in ("power_loss", "stop_signal", "base_steps")]
    for name in settings:
        _require(name in allowed, f"{TEST_PEER}.{name}", f"one of {', '.join(allowed)}", "sim.system")
    _require(not any(strategies_in(settings)), TEST_PEER, "plain values; only services can be drawn", "sim.system")
    return service("python", **settings)


def words_of(command: CommandLine, field: str = "command") -> tuple[str, ...]:
    """Return a command as an argument list. A string with shell syntax is wrapped in `sh -c`.

    Raises:
        InputError: If it is empty, or has an open quote.
    """
    command = filled(command, {})  # a command function may return strategies
    if isinstance(command, str):
        try:
            words = shlex.split(command)
        except ValueError as error:
            raise ArgumentError(f"sim.service({field})", f"{command!r}: {error}") from None
        command = ["sh", "-c", command] if _SHELL_SYNTAX.search(command) else words
    _require(isinstance(command, list | tuple) and command, field, 'a command, such as "python -m shop.api"')
    return tuple(map(str, command))


def service_words(command: CommandLine, field: str = "command") -> tuple[str, ...]:
    """Like `words_of`, but make an added shell `exec` its last command where that is safe.

    Otherwise the stop signal would kill the shell, and the service's shutdown code would never run.
    """
    words = words_of(command, field)
    if words != ("sh", "-c", command):
        return words  # we added no shell
    script = words[-1].strip()
    match = _LAST_COMMAND.fullmatch(script)
    if match is None or _NEEDS_SHELL.search(script):
        return words
    prefix = script[: match.start("last")]
    return "sh", "-c", f"{prefix}exec {match['last']}"


def as_tuple(value: Any, field: str, function: str = "sim.service") -> tuple[Any, ...]:
    """Normalize an option that takes either one string or a list."""
    _require(isinstance(value, str | list | tuple), field, "a text or a list", function)
    return (value,) if isinstance(value, str) else tuple(value)


def _normalize_commands(commands: Mapping[str, CommandLine] | None) -> dict[str, tuple[str, ...]]:
    if commands is None:
        return {}
    _require(isinstance(commands, Mapping), "commands", 'a dictionary, such as {"renew": "python manage.py renew"}')
    for name in commands:
        is_valid_name = type(name) is str and _COMMAND_NAME.fullmatch(name)
        _require(is_valid_name, "commands", f"named with letters, digits and `_.:-`, not {name!r}")
    return {name: service_words(line, f"commands.{name}") for name, line in commands.items()}


def _normalize_env(env: Env | None, field: str = "env") -> dict[str, str]:
    _require(env is None or isinstance(env, Mapping), field, 'a dictionary, such as {"PORT": "80"}')
    _require(not any(strategies_in(env)), field, "plain values; only a service's `env` can be drawn", "sim.system")
    return {name: str(value) for name, value in (env or {}).items()}


def _require(condition: object, field: str, wanted: str, function: str = "sim.service") -> None:
    if not condition:
        raise ArgumentError(f"{function}({field})", f"must be {wanted}")
