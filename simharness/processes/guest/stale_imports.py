"""Notice when a module that was imported in advance differs from what the program would have imported.

A *peer* is a simulated machine. To start quickly, it is forked from a *template* process that has
already imported its libraries (`sharing.py`). But the peer's program may change something before it
imports a library, and expect the library to see that.

A module of the template is *pending* until the peer first imports it too. At that moment a real
process would run the module, so we compare the inputs of its import (`import_log.py`) with the peer:

- the environment variables that it has read, or that its C code may have read;
- the time zone and the log settings, if it has looked at them;
- the values that it has taken from other modules, and what is inside them (`import_inputs.py`);
- the file that an import finds for it (`SearchChanges`).

If one differs, the module is *stale*. Importing it again would not help: it may have left the old
value in any other module, and C code cannot be loaded twice. So the process cannot continue. Its
runtime starts the program again without shared imports if nothing has seen the program yet, and
otherwise fails the run, so that the search starts again (`search/unshared_imports.py`).
`module_search.py` predicts most changes, which avoids both.

The check makes system calls only after a change of `sys.path`.
"""

import logging
import os
import pkgutil
import sys
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder
from types import FunctionType, MethodType
from typing import Any, Final, NamedTuple, NoReturn

from simharness.processes.guest.hooks import before
from simharness.processes.guest.import_hook import namespace_of
from simharness.processes.guest.import_inputs import Binding, is_same
from simharness.processes.guest.import_log import TIME_ZONE, Action, Import, ImportLog, Load, Query, Read, Write

_EXEMPT_PACKAGES: Final = ("simharness.", "unittest.mock.", "mock.", "freezegun.")
"""A test double is temporary. In a pytest session, an earlier test may have imported the module without it."""


class StaleImportError(ImportError):
    """A module is stale, and it is too late to start the program again."""


class _Settings(NamedTuple):
    level: int
    handlers: tuple[logging.Handler, ...]
    propagate: bool
    disabled: bool


class PendingLoggers:
    """The loggers that shared imports have created, by module. A template creates this object after its last import.

    It keeps a program's log configuration away from the loggers of pending modules.
    `dictConfig` disables or resets the loggers that exist, and a real process creates a library's loggers only
    when it imports that library. A peer has inherited them from its template, so it puts their settings back at that import.
    """

    def __init__(self, loggers: Mapping[str, Iterable[logging.Logger]]) -> None:
        self._loggers = loggers
        self._settings = {
            logger.name: _Settings(logger.level, tuple(logger.handlers), logger.propagate, logger.disabled)
            for created in loggers.values()
            for logger in created
        }
        """The settings of the loggers that a real process would not have yet, by name."""

    def start(self) -> None:
        """Begin to watch the program. A logger that it asks for by name exists from then on, and keeps its changes."""
        before(logging.Manager, "getLogger", lambda _manager, name: self._settings.pop(name, None))

    def accept(self, module: str) -> None:
        """Give the loggers of a module the settings that its import has left."""
        for logger in self._loggers.get(module, ()):
            if settings := self._settings.pop(logger.name, None):
                logger.handlers = [*settings.handlers]
                logger.propagate = settings.propagate
                logger.disabled = settings.disabled
                if logger.level != settings.level:
                    logger.setLevel(settings.level)


class SearchChanges:
    """Compares `sys.path` and `sys.meta_path` with their state when this object was created.

    Args:
        modules: The names that the template has looked for, even in vain.
    """

    def __init__(self, modules: Iterable[str]) -> None:
        self._origins: dict[str, str | None] = {}
        """Where each top-level module is. The value is empty for a missing module, and None for a namespace package."""
        for name in modules:
            if "." not in name:
                origin = getattr(namespace_of(name).get("__spec__"), "origin", None) if name in sys.modules else ""
                if origin not in ("built-in", "frozen"):
                    self._origins[name] = origin
        self._template_entries = _path_entries()
        self._template_finders = list(sys.meta_path)
        self._listed_path = list(sys.path)
        self._candidates: Container[str] = ()
        """The names that the changes in `_listed_path` may affect."""

    def moved_module(self, modules: Iterable[str]) -> str:
        """Return the first of these modules that is somewhere else now, or an empty string."""
        names = [name for name in modules if name in self._origins]
        if not names:
            return ""
        if sys.path != self._listed_path:
            self._listed_path = list(sys.path)
            self._candidates = self._names_in(self._changed_entries())
        finders = self._new_finders()
        for name in names:
            for finder in (*finders, PathFinder) if name in self._candidates else finders:
                try:
                    spec = finder.find_spec(name, None)
                except ImportError:  # the finder blocks the module
                    return name
                if spec is not None and self._is_elsewhere(spec, self._origins[name]):
                    return name
        return ""

    def _changed_entries(self) -> list[str]:
        """Return the new entries of `sys.path`, or all entries if the old ones have another order."""
        entries = _path_entries()
        if [entry for entry in entries if entry in self._template_entries] != self._template_entries:
            return entries
        return [entry for entry in entries if entry not in self._template_entries]

    def _names_in(self, entries: Sequence[str]) -> Container[str]:
        """Return at least the modules that these entries have. Python's own listing saves a call for each name."""
        names: set[str] = set()
        for finder in filter(None, map(pkgutil.get_importer, entries)):
            finder.find_spec("-")  # fills its cache
            files = getattr(finder, "_path_cache", None)
            if files is None:  # such as a zip file
                return self._origins
            names.update(file.partition(".")[0] for file in files)
        return names

    def _new_finders(self) -> list[Any]:
        """Return the finders that the program has put before the one for `sys.path`."""
        finders = []
        for finder in sys.meta_path:
            if finder is PathFinder:
                break
            is_own = str(getattr(finder, "__module__", "")).startswith("simharness.")
            if not is_own and finder not in self._template_finders and hasattr(finder, "find_spec"):
                finders.append(finder)
        return finders

    @staticmethod
    def _is_elsewhere(spec: ModuleSpec, origin: str | None) -> bool:
        is_mere_directory = spec.origin is None and spec.loader is None
        if is_mere_directory:  # it hides no module
            return origin == ""
        return spec.origin != origin


def _path_entries() -> list[str]:
    entries: Sequence[object] = sys.path  # Python ignores a `Path` there
    return list(dict.fromkeys(os.path.abspath(entry) for entry in entries if isinstance(entry, str)))  # noqa: PTH100  # texts


class PendingImports:
    """The modules of a template that a peer has not imported yet.

    A template creates this object after its last import. Each peer calls `start` on its own copy just
    before its program, and `before_import` for each import. A name leaves `_pending` when it is
    *accepted*, together with all that it imports.

    A name may also be a *lazy attribute*, which a package imports in its `__getattr__`. `_hidden` keeps
    such attributes out of their packages. Accepting a name puts its value back.

    Args:
        log: The finished log of the template's imports.
        machine_variables: The variables that always differ from the template's, such as `HOME`. Many shared
            libraries contain these names, so they do not make a library stale.
    """

    def __init__(self, log: ImportLog, machine_variables: Collection[str]) -> None:
        self._machine_variables = machine_variables
        self._inputs = log.inputs()
        self._answers = {
            module: [(query, query.ask()) for query in queries]
            for module, actions in log.actions.items()
            if (queries := [action for action in actions if isinstance(action, Query)])
        }
        self._search = SearchChanges(log.actions)
        self._loggers = PendingLoggers(log.loggers)
        self._on_stale: Callable[[str], NoReturn] | None = None
        """None until `start`. Only the simulator's own imports come earlier."""
        self._c_variables: dict[str, str | None] = {}
        """The changes of the environment that C code sees. `os.putenv` bypasses `os.environ`."""
        self._is_accepting = False
        self._hidden: dict[str, object] = {}
        """The values of the lazy attributes that were removed from their packages, by dotted name."""
        self._pending: dict[str, Sequence[Action]] = {}
        """The actions of each name that is not accepted yet."""
        self._delegated_reads: list[tuple[str, Read]] = []
        """The reads that a function of another library module has made, each with the module that was being imported."""
        importers: dict[str, dict[str, None]] = {}
        for module, actions in log.actions.items():
            replayed: list[Action] = []
            for action in actions:
                if isinstance(action, Import):
                    if action.module not in log.actions or module in importers.get(action.module, ()):
                        continue
                    importers.setdefault(action.module, {})[module] = None
                replayed.append(action)
            self._pending[module] = replayed
            self._delegated_reads += [(module, read) for read in actions if isinstance(read, Read) and read.helpers]
        for module, actions in log.actions.items():
            if not all(isinstance(action, Import) for action in actions):
                self._hide_lazy_attributes(_dependents_of(module, importers))

    def start(self, on_stale: Callable[[str], NoReturn]) -> None:
        """Begin to check. `on_stale` gets a message for the user, and ends the process or raises an error."""
        self._on_stale = on_stale
        self._loggers.start()
        before(os, "putenv", self._before_change)
        before(os, "unsetenv", self._before_change)

    def before_import(self, module: str) -> None:
        """Accept a module that the peer is about to import, unless it or one of its imports is stale."""
        if module not in self._pending:
            return
        actions = list(self._replay(module))
        reached = [module, *(action.module for _, action in actions if isinstance(action, Import))]
        # Accept first, because a finder of the program may import something while we ask it.
        still_pending = {name: self._pending.pop(name) for name in reached}
        if self._on_stale and (message := self._why_variable_differs(actions) or self._why_stale(reached)):
            self._pending |= still_pending
            self._on_stale(message)
        self._is_accepting = True
        set_variables((action.variable, action.value) for _, action in actions if isinstance(action, Write))
        self._is_accepting = False
        for name in reached:
            self._loggers.accept(name)
            if name in self._hidden:
                package, _, attribute = name.rpartition(".")
                namespace_of(package).setdefault(attribute, self._hidden.pop(name))

    def _before_change(self, name: str | bytes, value: str | bytes | None = None) -> None:
        self._c_variables[os.fsdecode(name)] = None if value is None else os.fsdecode(value)
        if self._on_stale and not self._is_accepting and (message := self._why_helper_is_stale()):
            self._on_stale(message)

    def _why_variable_differs(self, actions: Iterable[tuple[str, Action]]) -> str:
        """Return which variable has another value than an import has seen, or an empty string."""
        writes: dict[str, str | None] = {}
        for module, action in actions:
            if isinstance(action, Write):
                writes[action.variable] = action.value
            elif isinstance(action, Load) and (variable := self._changed_variable(action, writes)):
                return _explain_variable(module, variable)
            elif isinstance(action, Read):
                value = writes.get(action.variable, os.environ.get(action.variable))
                if value != action.value:
                    return _explain_variable(module, action.variable)
        return ""

    def _why_stale(self, reached: Sequence[str]) -> str:
        """Return any other reason why one of the modules that an import reaches is stale, or an empty string."""
        for module in reached:
            if label := self._changed_input(module):
                return (
                    f"{module} uses {label} on import, and the program has changed that. The simulator has "
                    f"imported {module} in advance. Import it before the change"
                )
        if moved := self._search.moved_module(reached):
            return (
                f"the program has changed where Python finds {moved}, which the simulator has looked for in advance. "
                "Name the directory in `python_path`"
            )
        return self._why_helper_is_stale()

    def _changed_input(self, module: str) -> str:
        """Return the label of a setting or a value that a module uses and that has changed, or an empty string."""
        for query, answer in self._answers.get(module, ()):
            if query.ask() != answer:
                return query.label
        inputs = self._inputs.get(module)
        if inputs is None:
            return ""
        for binding in inputs.bindings:
            if binding.namespace.get(binding.name) is not binding.value and _is_patched(module, binding):
                return binding.label
        for contents in inputs.contents:
            if contents.has_changed():
                return contents.label
        return ""

    def _why_helper_is_stale(self) -> str:
        """Check the modules in use for a value that they may have cached on behalf of a module that is still pending."""
        for module, read in self._delegated_reads:
            has_changed = self._c_variables.get(read.variable, read.value) != read.value
            if has_changed and module in self._pending and any(name not in self._pending for name in read.helpers):
                return _explain_variable(module, read.variable)
        return ""

    def _changed_variable(self, load: Load, writes: Mapping[str, str | None]) -> str | None:
        """Return a variable that the library may have read, and that has another value in this peer."""
        environment = {**os.environ, **self._c_variables, **writes}
        for variable in {**environment, **load.environment}:
            # C code reads the zone when it converts a time, not when it is loaded. Django always sets it.
            if variable in self._machine_variables or variable == TIME_ZONE:
                continue
            has_changed = environment.get(variable) != load.environment.get(variable)
            if has_changed and load.library.may_read(variable):
                return variable
        return None

    def _replay(self, module: str) -> Iterator[tuple[str, Action]]:
        """Yield the actions of an import in order, each with the module that acts.

        An `Import` is yielded and followed only if it is the first to reach a pending module.
        """
        visited = {module}
        stack = [(module, action) for action in reversed(self._pending[module])]
        while stack:
            actor, action = stack.pop()
            if isinstance(action, Import):
                imported = action.module
                if imported not in self._pending or imported in visited:
                    continue
                visited.add(imported)
                stack += [(imported, nested) for nested in reversed(self._pending[imported])]
            yield actor, action

    def _hide_lazy_attributes(self, dependents: Mapping[str, None]) -> None:
        """Make packages import these names again on first use. A plain `package.name` would bypass the check."""
        for name in dependents:
            package, _, attribute = name.rpartition(".")
            namespace = namespace_of(package)
            is_lazy = "__getattr__" in namespace or hasattr(type(sys.modules.get(package)), "__getattr__")
            if is_lazy and package not in dependents and attribute in namespace:
                self._hidden[name] = namespace.pop(attribute)


def set_variables(values: Iterable[tuple[str, str | None]]) -> None:
    """Set environment variables, and delete those whose value is None."""
    for variable, value in values:
        if value is None:
            os.environ.pop(variable, None)
        else:
            os.environ[variable] = value


def _dependents_of(module: str, importers: Mapping[str, Iterable[str]]) -> dict[str, None]:
    """Return a module and the modules that import it, directly or indirectly, as an ordered set."""
    dependents = {module: None}
    unvisited = [module]
    while unvisited:
        for importer in importers.get(unvisited.pop(), ()):
            if importer not in dependents:
                dependents[importer] = None
                unvisited.append(importer)
    return dependents


def _is_patched(module: str, binding: Binding) -> bool:
    """Tell whether the program has replaced a value, other than in `module` too, as freezegun does."""
    if binding.name not in binding.namespace:  # such as a hidden lazy attribute
        return False
    value = binding.namespace[binding.name]
    if is_same(value, binding.value):
        return False
    if callable(value) and namespace_of(module).get(binding.name, binding) is value:
        return False
    return not _is_exempt(value)


def _is_exempt(value: Any) -> bool:
    """Tell whether a replacement is a hook of the simulator, or a test double. It may be a proxy, so go by its type."""
    if issubclass(type(value), classmethod | staticmethod):
        value = value.__func__
    if issubclass(type(value), partial):
        value = value.func
    if type(value) in (FunctionType, MethodType):
        module = getattr(value, "__globals__", {}).get("__name__")  # `functools.wraps` overwrites `__module__`
    else:
        module = (value if issubclass(type(value), type) else type(value)).__module__
    return f"{module}.".startswith(_EXEMPT_PACKAGES)


def _explain_variable(module: str, variable: str) -> str:
    return (
        f"{module} may read the variable {variable} on import, and the program has changed that variable. "
        f"The simulator has imported {module} in advance. Give {variable} its final value in `env`"
    )
