"""Import a module again if it was imported in advance with the wrong environment variables.

A *peer* is a simulated machine. To start quickly, it is forked from a *template* process that has
already imported its libraries (`sharing.py`). But the peer's program may set a variable before it
imports a library, and expect the library to see the new value.

A module that the template has imported is *pending* until the peer first imports it too. At that
moment a real process would run the module, so we replay its actions (`import_log.py`) against the
peer's environment. There are two outcomes:

- Each read gives the recorded value. The module's writes take effect, and the peer uses the module.
- A read gives another value, so the module that made it is *stale*. We discard that module and all
  pending modules that import it, and Python runs them again.

Reads in C code cannot be recorded, so a `Load` action stands for every variable that a shared library
may read when it is loaded. C code cannot be loaded again either. If its module is discarded, we *refuse*
the import, which fails the run. `assigned_variables.py` makes that rare.

The check makes no system call, and so takes no virtual time.
"""

import os
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from importlib.machinery import EXTENSION_SUFFIXES
from typing import Final, NoReturn

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.import_hook import namespace_of
from simharness.processes.guest.import_log import Action, Import, Load, Write
from simharness.processes.shared import frames

_TIME_ZONE: Final = "TZ"
"""C code reads it when it converts a time, not when it is loaded. Django always sets it, and libpq's dependencies name it."""


class StaleImportError(ImportError):
    """A stale module cannot be imported again."""


class PendingImports:
    """The pending modules that use variables, directly or through their imports.

    A template creates this object after its last import, and each peer calls `before_import` on its
    own copy. A name leaves `_pending` in one of two ways, and never returns:

    - It is *accepted* together with all that it imports, and stays in `sys.modules`. So discarding
      a pending module never affects a module that is in use.
    - It is *discarded* together with its pending importers, and removed from `sys.modules` and from
      its package. Only discarded names are in `_refusals`, and they stay there.

    A name may also be a *lazy attribute*, which a package imports in its `__getattr__`. `_hidden` keeps
    such attributes out of their packages. Accepting a name puts its value back; discarding it does not.

    Args:
        actions: See `ImportLog.actions`.
        machine_variables: The variables that always differ from the template's, such as `HOME`. Many shared
            libraries contain these names, so they do not make a library stale.
    """

    def __init__(self, actions: Mapping[str, Sequence[Action]], machine_variables: Collection[str]) -> None:
        self._machine_variables = machine_variables
        self._importers: dict[str, list[str]] = {}
        """The direct importers of each module in the template. This never changes."""
        for module, module_actions in actions.items():
            for action in module_actions:
                if isinstance(action, Import) and action.module in actions:
                    self._importers.setdefault(action.module, []).append(module)
        self._hidden: dict[str, object] = {}
        """The values of the lazy attributes that were removed from their packages, by dotted name."""
        self._refusals: dict[str, str] = {}
        """The error message for each discarded module whose C code cannot be loaded again."""
        self._pending: dict[str, Sequence[Action]] = {}
        """The actions of each name that is neither accepted nor discarded yet."""

        for module, module_actions in actions.items():
            uses_variables = not all(isinstance(action, Import) for action in module_actions)
            if uses_variables:
                dependents = self._dependents_of(module, among=actions)
                self._hide_lazy_attributes(dependents)
                self._pending.update({name: actions[name] for name in dependents})

    def before_import(self, module: str) -> None:
        """Accept or discard a pending module that the peer is about to import.

        Raises:
            StaleImportError: If the module was discarded, and its C code cannot be loaded again.
        """
        if module in self._pending:
            self._accept_or_discard(module)
        if module in self._refusals:
            _refuse(self._refusals[module])

    def _accept_or_discard(self, module: str) -> None:
        """Accept a module and its imports, or discard the first stale module among them and its importers.

        Writes take effect only if no module is stale. Otherwise Python runs `module` again, and each
        of its imports that is still pending gets its own check.
        """
        reached_modules = [module]
        writes: dict[str, str | None] = {}
        for actor, action in self._replay(module):
            if isinstance(action, Import):
                reached_modules.append(action.module)
            elif isinstance(action, Write):
                writes[action.variable] = action.value
            elif isinstance(action, Load):
                if variable := self._changed_variable(action, writes):
                    self._refusals[actor] = _explain_refusal(actor, variable, actor)
                    self._discard(actor, variable)
                    return
            elif writes.get(action.variable, os.environ.get(action.variable)) != action.value:  # a `Read`
                self._discard(actor, action.variable)
                return
        set_variables(writes.items())
        for name in reached_modules:
            self._accept(name)

    def _changed_variable(self, load: Load, writes: Mapping[str, str | None]) -> str | None:
        """Return a variable that the library may have read, and that has another value in this peer."""
        environment = {**os.environ, **writes}
        for variable in {**environment, **load.environment}:
            if variable in self._machine_variables or variable == _TIME_ZONE:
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

    def _accept(self, module: str) -> None:
        del self._pending[module]
        if module in self._hidden:
            package, _, attribute = module.rpartition(".")
            namespace_of(package).setdefault(attribute, self._hidden.pop(module))

    def _discard(self, stale: str, variable: str) -> None:
        """Unload a stale module and its pending importers. `variable` is only for the error message."""
        for module in self._dependents_of(stale, among=self._pending):
            del self._pending[module]
            is_extension = str(namespace_of(module).get("__file__")).endswith(tuple(EXTENSION_SUFFIXES))
            if (
                is_extension or module.partition(".")[0] == "torch"
            ):  # its C code lets a module register things only once
                self._refusals[module] = _explain_refusal(stale, variable, module)
            loaded = sys.modules.pop(module, None)
            package, _, attribute = module.rpartition(".")
            namespace = namespace_of(package)
            if loaded is not None and namespace.get(attribute) is loaded:
                del namespace[attribute]  # or else `from package import module` would still find it

    def _dependents_of(self, module: str, *, among: Collection[str]) -> dict[str, None]:
        """Return a module and the modules in `among` that import it, directly or indirectly, as an ordered set."""
        dependents = {module: None}
        unvisited = [module]
        while unvisited:
            for importer in self._importers.get(unvisited.pop(), ()):
                if importer in among and importer not in dependents:
                    dependents[importer] = None
                    unvisited.append(importer)
        return dependents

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


def _explain_refusal(stale: str, variable: str, native: str) -> str:
    return (
        f"{stale} may read the variable {variable} on import, and the program has changed that variable. "
        f"The simulator has imported {stale} in advance, and cannot load the C code of {native} again. "
        f"Give {variable} its final value in `env`"
    )


def _refuse(message: str) -> NoReturn:
    """Fail the run, even if the program catches the error and does without the module."""
    error = StaleImportError(message)
    stack = [frames.SourceLine.of(frame) for frame in frames.frames_of(sys._getframe())]
    Failures.of_process.add_error(error, at=stack)
    raise error
