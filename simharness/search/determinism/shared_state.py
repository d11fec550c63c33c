"""Detect hosts that keep state outside their instances, for example in a class or module variable.

All hosts of a run live in one process, so such state would survive a simulated crash, and other
peers could read it without a message. Neither is true in production.

`process_comparison.py` calls `shared_state` in a fresh process. It runs a scenario twice: first
with one copy of the user's modules for all hosts, then with a newly imported copy for each host
instance. Harmless globals, such as constants and caches, give the same events both times. If the
events differ, the report names the variables that changed in the first run.

For example, a host counts requests in a class variable. With one copy of its class, the count
continues after a restart. With a copy for each instance, it begins at 0 again.

A *host kind* is the factory with which the engine builds a host, at the start and on each restart.
Both runs wrap the user's kinds in `_IsolatedKind`, so they differ only in the number of copies.
"""

import sys
import sysconfig
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from simharness.simulator.bundle.diff import first_divergence
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.checks.claims import milliseconds
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.host import Action, HostContext, HostMessage, Received, Send
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.support.project import installed_module, is_library_file

T = TypeVar("T")

_PLAIN_DATA_TYPES: Final = (dict, list, set, deque, bytearray, count, int, str, bytes, tuple, frozenset, type(None))
_MAX_NAMES: Final = 5
_REMEDY: Final = "Keep state in attributes that `__init__` sets, and write to `context.disk` what must survive a kill"


class _Project:
    """Decides which modules are copied: the user's own code, and the packages that define host kinds."""

    def __init__(self, load_kinds: Callable[[], Kinds]) -> None:
        self.load_kinds = load_kinds
        self.packages: list[str] = []
        """The top-level packages of the host kinds. They are copied even if installed as libraries."""
        self._loaded_before = frozenset(sys.modules)
        self._standard_library = sysconfig.get_path("stdlib")

    def owns(self, name: str, module: object) -> bool:
        """Return whether a module is a part of the project."""
        package = name.partition(".")[0]
        if name in self._loaded_before or package == "simharness" or not issubclass(type(module), ModuleType):
            return False
        search_path = module.__dict__.get("__path__", ())  # a namespace package has no `__file__`
        file = str(module.__dict__.get("__file__") or next(iter(search_path), ""))
        if not file or file.endswith(".so"):  # built-in and extension modules cannot be copied
            return False
        is_library = is_library_file(file) if installed_module(file) else file.startswith(self._standard_library)
        return package in self.packages or not is_library


class _ModuleCopy:
    """One independently imported copy of the project's modules.

    Run all user code through `call`. The copy is in `sys.modules` only during that call, so that
    imports and `pickle` find it, while the next copy has to import the modules afresh.
    """

    def __init__(self, project: _Project) -> None:
        self._project = project
        self._modules: dict[str, ModuleType] = {}
        self.kinds = self.call(project.load_kinds)

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with this copy installed, and adopt any project modules that it imports."""
        sys.modules.update(self._modules)
        module_count = len(sys.modules)
        try:
            return function(*arguments)
        finally:
            if len(sys.modules) != module_count:
                self.collect()
            for name in self._modules:
                del sys.modules[name]

    def collect(self) -> None:
        """Add the modules of the project that have been imported."""
        self._modules = {name: module for name, module in [*sys.modules.items()] if self._project.owns(name, module)}

    def variables(self) -> dict[str, str]:
        """Return the values of the variables of all modules, their classes and their functions, as text."""
        return {
            name: value
            for prefix, module in self._modules.items()
            for name, value in _variable_reprs(prefix, module, module.__name__)
        }


def _variable_reprs(prefix: str, owner: object, module: str) -> Iterator[tuple[str, str]]:
    """Yield the name and `repr` of each variable in a module or class that could hold state."""
    for name, value in owner.__dict__.items():
        path = f"{prefix}.{name}"
        if isinstance(value, FunctionType):
            yield f"a default argument of {path}", repr((value.__defaults__, value.__kwdefaults__))
        elif name.startswith(("__", "_abc_")):
            continue
        elif isinstance(value, _PLAIN_DATA_TYPES):
            yield path, repr(value)
        elif isinstance(value, type):
            # Enter a class only where it is defined, and not through an import or an alias.
            if value.__module__ == module and path.endswith(f".{value.__qualname__}"):
                yield from _variable_reprs(path, value, module)
        elif type(value).__module__ == module:
            yield path, repr(getattr(value, "__dict__", None))


class _IsolatedHost:
    """Wraps a host to run in a `_ModuleCopy`. Messages travel as bytes, since each copy has its own classes."""

    def __init__(self, modules: _ModuleCopy, tag: str, context: HostContext) -> None:
        self._modules = modules
        kind: Any = modules.call(modules.kinds.get, tag)
        self._codec = kind.codec
        self._host = modules.call(kind.new, context)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._host, name)
        # Every method that the engine calls must run inside the copy, so list any new one here.
        if name in {"start", "tick"}:
            return partial(self._actions, member)
        return partial(self._modules.call, member) if name in {"snapshot", "close"} else member

    def recv(self, message: HostMessage, now_ns: int) -> Iterator[Action]:
        """Decode a message, and pass it on."""
        if isinstance(message, Received):
            message = Received(self._modules.call(self._codec.decode, message.message), message.sender)
        return self._actions(self._host.recv, message, now_ns)

    def _actions(self, method: Callable[..., Any], *arguments: Any) -> Iterator[Action]:
        call = self._modules.call
        actions = iter(call(method, *arguments))
        while (action := call(next, actions, None)) is not None:  # a generator runs code of the host for each action
            if isinstance(action, Send):
                action = Send(action.to, None, action.wire or call(self._codec.encode, action.message))
            yield action


class _IsolatedKind(Kind):
    """A host kind whose hosts each run in the copy of the modules that `modules_of_host` returns."""

    def __init__(self, kind: Kind, modules_of_host: Callable[[], _ModuleCopy]) -> None:
        for name in Kind.__annotations__:
            setattr(self, name, getattr(kind, name))
        self._modules_of_host = modules_of_host
        # `_IsolatedHost` encodes and decodes, so the engine just passes the bytes through.
        self.codec = SimpleNamespace(encode=None, decode=lambda wire: wire, frame_overhead=kind.codec.frame_overhead)

    def new(self, context: HostContext) -> Any:
        """Build a host."""
        return _IsolatedHost(self._modules_of_host(), self.kind_tag, context)


def shared_state(text: str, load_kinds: Callable[[], Kinds], limits: Limits) -> tuple[str, ...]:
    """Return lines that say how the hosts of a scenario file depend on shared state; none if they do not.

    Call it in a new process, which has imported no module of the project. Each call of `load_kinds` must import them by name.
    """
    project = _Project(load_kinds)
    shared = _ModuleCopy(project)
    scenario = shared.call(loads, text, shared.kinds)
    kinds: dict[str, Any] = {
        peer.kind: shared.kinds.get(peer.kind) for peer in scenario.peers if not shared.kinds.is_built_in(peer.kind)
    }
    # A tag may be an import path, such as `package.module:KIND`.
    project.packages += [tag.partition(":")[0].partition(".")[0] for tag in kinds]
    project.packages += [type(kind).__module__.partition(".")[0] for kind in kinds.values()]
    shared.call(shared.collect)  # adopt the modules of the packages just added
    scenario, restart_clause = _with_restart(scenario, kinds)

    def run_events(modules_of_host: Callable[[], _ModuleCopy]) -> list[bytes]:
        wrapped = Kinds()
        for kind in kinds.values():
            wrapped.register(_IsolatedKind(kind, modules_of_host))
        return [*event_lines(simulate(scenario, wrapped, limits=limits, catch_abort=True).records)]

    before = shared.variables()
    with_one_copy = run_events(lambda: shared)
    after = shared.variables()
    with_separate_copies = run_events(lambda: _ModuleCopy(project))
    position = first_divergence(with_one_copy, with_separate_copies)
    if position is None:
        return ()

    headline = "a host keeps state outside its instance"
    changed_names = [name for name in after if after[name] != before.get(name)]
    if changed_names:
        headline += f": the run has changed {', '.join(changed_names[:_MAX_NAMES])}"
    difference = f"the second run imports the modules again for each host{restart_clause}. It differs at {position}"
    return (
        headline,
        "such state survives a kill, and all peers and examples share it. Real processes do not",
        *difference.split("\n"),
        _REMEDY,
    )


def _with_restart(scenario: Scenario, kinds: dict[str, Kind]) -> tuple[Scenario, str]:
    """Add a late restart, to expose state that survives a crash, and drop the assertions.

    Returns:
        The new scenario, and a clause for the report. It is empty if no peer can restart.
    """
    scenario = replace(scenario, assertions=(), early_terminate_on_all_assertions_resolved=False)
    restartable_kinds = [tag for tag, kind in kinds.items() if Restart.is_accepted_by(kind)]
    peers = tuple(peer.id for peer in scenario.peers if peer.kind in restartable_kinds)
    if not peers:
        return scenario, ""
    restart = Restart(at_ns=scenario.duration_ns * 3 // 4, peers=peers, down_ns=1)
    scenario = replace(scenario, mutations=(*scenario.mutations, restart))
    return scenario, f"; both restart the peers at {milliseconds(restart.at_ns)}"
