"""Structured errors. The command line turns them into a message and an exit code, without a traceback."""

from collections.abc import Iterable
from copyreg import __newobj__  # type: ignore[attr-defined]  # missing from the type stubs
from typing import Any, NamedTuple

from simharness.support.safe_repr import printable, shown


class SimharnessError(Exception):
    """Root of every error that is meant for a user."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Unpickle without calling `__init__`, whose parameters in subclasses do not match `args`."""
        return __newobj__, (type(self), *self.args), self.__dict__


class Problem(NamedTuple):
    """One mistake in the input: its place and the rule that it breaks (§8.2). Every field is one line."""

    file: str | None
    """None for a mistake in a Python call. `field` then names the function and its argument."""
    field: str
    rule: str

    def __str__(self) -> str:
        """Return three lines for a mistake in a file, and one line for a mistake in a call."""
        if self.file is None:
            return f"{printable(self.field)}: {printable(self.rule)}"
        return f"file: {printable(self.file)}\nfield: {printable(self.field)}\nrule: {printable(self.rule)}"


class RefusedError(SimharnessError):
    """Some input was refused; exit code 2. Holds every independent mistake."""

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = tuple(problems)
        assert self.problems, "a refusal names at least one rule"
        super().__init__("\n\n".join(map(str, self.problems)))


class ScenarioError(RefusedError):
    """A scenario was refused. The message lists every mistake, with file, field and rule. Commands exit with code 2.

    Example:
        >>> try:
        ...     find(sim.meshes("echo", config={"payload_bytes": "large"}), bool)
        ... except sim.errors.ScenarioError as error:
        ...     print([problem.field for problem in error.problems])
        ['peers[0].kind_config.payload_bytes']
    """


class InputError(RefusedError):
    """An argument or a file was refused. The message names the place and the rule. Commands exit with code 2.

    An invalid scenario file raises `ScenarioError` instead, which has the same form and lists all mistakes.

    Example:
        >>> try:
        ...     state.peers("swim")
        ... except sim.errors.InputError as error:
        ...     print(error)
        store.peers: no peer has the kind swim; choose from kv:SERVER, kv:CLIENT
    """

    def __init__(self, *, file: str | None, field: str, rule: str) -> None:
        self.problem = Problem(file, field, rule)
        super().__init__((self.problem,))


class ArgumentError(InputError):
    """Python code gave a wrong argument, or defined a test wrongly. `where` is the call, such as `sim.service(ready)`.

    It names no file: the traceback has the line of the call, and the pytest plugin shows that line.
    """

    def __init__(self, where: str, rule: str) -> None:
        super().__init__(file=None, field=where, rule=rule)


class ArgumentTypeError(ArgumentError, TypeError):
    """Python code gave a value that the annotation of its parameter excludes."""

    def __init__(self, where: str, expected: str, value: object) -> None:
        super().__init__(where, f"must be {expected}, not {shown(value)}")


class UsageError(InputError):
    """The command line was refused. `option` is the option or argument as `--help` names it, such as `--seed`."""

    def __init__(self, option: str, message: str) -> None:
        super().__init__(file="(command line)", field=option, rule=message)


class OperationalError(SimharnessError):
    """The input is valid, but the environment failed: a package is missing, or a worker died. Commands exit with code 2.

    Example:
        >>> import shutil
        >>> class Cluster(sim.extension.SweepTarget):
        ...     def check(self):
        ...         if shutil.which("etcd") is None:
        ...             raise sim.extension.OperationalError("etcd is missing; install etcd-server")
    """


class UnavailableError(OperationalError):
    """This machine lacks a command or an optional package, or does not allow tracing. pytest skips the test.

    The `simharness` command prints the message and exits with code 2.

    Example:
        >>> from importlib.util import find_spec
        >>> class Solver(sim.extension.Kind):
        ...     def new(self, context):
        ...         if find_spec("numpy") is None:
        ...             raise sim.extension.UnavailableError("this kind needs numpy: pip install numpy")
    """


class OutsideError(OperationalError):
    """Trouble outside the simulation: a failed `setup`, an edited source file, a killed process or a full disk.

    It says nothing about the code under test, so it ends a search as an interrupt does, without a verdict.

    Example:
        >>> class Solver(sim.extension.Kind):
        ...     def new(self, context):
        ...         raise sim.extension.OutsideError("the licence server is down; start it")
    """


class EngineAbort(SimharnessError):  # noqa: N818  # the specification uses this name (§6A.3)
    """The run was aborted, because a host raised an error or broke a rule of the engine (§4). Commands exit with code 4.

    `rule` is a stable short name such as `unknown-action`; `detail` names the host, the time and the observed values.

    Example:
        >>> class Broken(sim.Node):
        ...     def on_start(self):
        ...         self.send("nobody", "hello")
        >>> try:
        ...     show(Broken)
        ... except sim.errors.EngineAbort as abort:
        ...     print(abort.rule, abort.host_id, abort.at_ns)
        unknown-destination a 0
    """

    def __init__(self, *, rule: str, detail: str, host_id: str | None = None, at_ns: int | None = None) -> None:
        self.rule = rule
        self.detail = detail
        self.host_id = host_id
        self.at_ns = at_ns
        where = "" if host_id is None else f" host {host_id}"
        when = "" if at_ns is None else f" at {at_ns} ns"
        super().__init__(f"EngineAbort::{rule}:{where}{when}: {detail}")


def choose(name: str, choices: Iterable[str], *, what: str, field: str = "(arguments)") -> str:
    """Check a command-line value against its choices, and return it.

    Raises:
        UsageError: If it is not one of the choices. The error lists them.
    """
    known = tuple(choices)
    if name not in known:
        raise UsageError(field, f"unknown {what} {name!r}; choose from {', '.join(known)}")
    return name


def choose_bugs(names: Iterable[str], known: Iterable[str]) -> tuple[str, ...]:
    """Validate the case-insensitive names given to `--bug`, and return them in upper case without duplicates.

    Raises:
        UsageError: If one is unknown.
    """
    choices = tuple(known)
    return tuple(dict.fromkeys([choose(name.upper(), choices, what="bug", field="--bug") for name in names]))
