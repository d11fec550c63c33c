"""Keeps the mocks of a test away from the simulator's code in the same process.

Our hooks run in the middle of the user's code, where `json.dumps` or `time.sleep` may be a mock. A hook that called it would
fail, or use up its `side_effect`. So in a peer, a name such as `os` in our modules refers to a *view* of that module. A view
keeps the functions and classes from before the program's start. Variables such as `sys.stdout`, and all assignments, go to the
module itself. Our modules also get their own references to the builtins.

`from os import stat` is not enough: it may run before the stand-ins are installed, freezegun replaces such names too, and
`realpath` would still call a mock of `os.lstat`. Removing the mocks during a hook would remove them for other threads too.

For example, after `protect_modules()`:

    with mock.patch("os.stat"):
        os.stat(path)  # the mock in the user's module, but the earlier function in our modules

A *peer* is a simulated machine's process, and *stand-ins* are our simulated versions of standard
functions. A view pins whatever it finds when it is first built, so it misses later stand-ins too.
To protect our calls into another standard module, add that module to `_VIEWED_MODULES`.
"""

import builtins
import linecache
import logging
import sys
import threading
import time
from functools import cache, partial
from types import FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final

_VIEWED_MODULES: Final = (
    *("asyncio", "gc", "inspect", "json", "linecache", "logging", "os", "posixpath", "signal", "socket", "sys"),
    *("threading", "time", "traceback", "warnings"),
)
_OUR_PACKAGES: Final = tuple(
    [f"simharness.{name}." for name in ("processes", "services", "consistency", "pytest_plugin")]
)
_SOURCE_READERS: Final = ("linecache", "traceback")
"""Our hooks quote lines of code with these modules, so they get views too."""
_COPIED_MODULES: Final = ("posixpath", "genericpath", "socket")
"""Modules whose functions call commonly mocked ones, such as `os.stat`.

The program must still see its mocks there, so we call copies that have protected globals.
"""
_MARK: Final = "_ignores_mocks"
"""The key that marks a namespace as protected."""
_views: Final[dict[str, Any]] = {}


def protect_modules() -> None:
    """Make the loaded modules of `_OUR_PACKAGES` and `_SOURCE_READERS` ignore later mocks.

    Call this only in a peer or its template, after the stand-ins and hooks are installed.
    """
    if sys.version_info >= (3, 13) and _MARK not in vars(linecache):  # it imports `os` inside its functions
        _protect_late_imports(vars(linecache))
    for name, module in list(sys.modules.items()):
        if (name.startswith(_OUR_PACKAGES) or name in _SOURCE_READERS) and name != __name__:
            _protect_globals(vars(module))


def protect_logger(logger: logging.Logger) -> None:
    """Make `logger.info` ignore later mocks of `Logger`, and of the time, thread and process functions that it calls."""
    # `makeRecord` and `LogRecord.__init__` use the globals of `logging`, where the program must still
    # see its mocks. This logger gets copies of both, bound to a protected copy of those globals.
    namespace = dict(vars(logging))
    _protect_globals(namespace)
    # `current_thread` would call a mock of `get_ident`, and an event does not name its thread.
    namespace["threading"] = SimpleNamespace(get_ident=threading.get_ident, current_thread=threading.main_thread)
    initialise = _copy_with_globals(logging.LogRecord.__init__, namespace)
    namespace["_logRecordFactory"] = type("LogRecord", (logging.LogRecord,), {"__init__": initialise})
    for name in ("info", "isEnabledFor", "_log", "handle", "filter", "callHandlers"):
        setattr(logger, name, getattr(logger, name))  # an instance attribute hides later patches of the class
    vars(logger)["makeRecord"] = MethodType(_copy_with_globals(logging.Logger.makeRecord, namespace), logger)


def sleep(seconds: float) -> None:
    """Sleep even if `time.sleep` is mocked. The patches of gevent and eventlet still apply, so that other greenlets run."""
    is_cooperative = str(getattr(time.sleep, "__module__", "")).startswith(("gevent.", "eventlet."))
    time_module = time if is_cooperative else _views.get("time", time)
    time_module.sleep(seconds)


def _protect_globals(namespace: dict[str, Any]) -> None:
    """Replace the modules among a module's globals with views, and add the current builtins. This is idempotent."""
    if _MARK in namespace:
        return
    namespace[_MARK] = True  # first, because `_unmocked` can lead back to this namespace
    protected_globals = {name: _unmocked(value) for name, value in namespace.items()}
    public_builtins = {name: value for name, value in vars(builtins).items() if not name.startswith("_")}
    namespace.update(public_builtins | protected_globals)


def _protect_late_imports(namespace: dict[str, Any]) -> None:
    """Make `import os` inside a module's functions return the view. A function binds its builtins when it is created."""
    namespace["__builtins__"] = vars(builtins) | {"__import__": lambda *arguments: _unmocked(__import__(*arguments))}
    for name, value in list(namespace.items()):
        if type(value) is FunctionType and value.__globals__ is namespace:
            namespace[name] = _copy_with_globals(value, namespace)


def _unmocked(value: object) -> Any:
    """Return the view of a module, the copy of a function of `_COPIED_MODULES`, or else the value."""
    if type(value) is ModuleType and value.__name__ in _VIEWED_MODULES:
        return _view(value.__name__)
    if type(value) is FunctionType and (module := value.__globals__.get("__name__")) in _COPIED_MODULES:
        namespace = _copied_globals(module)
        _protect_globals(namespace)
        return _copy_with_globals(value, namespace)
    return value


@cache
def _copied_globals(module: str) -> dict[str, Any]:
    return dict(vars(sys.modules[module]))


def _view(name: str) -> object:
    """Return a module's view: an object whose class pins the module's callables and forwards everything else."""
    if name not in _views:
        module = sys.modules[name]
        # These forwarders are all C code, because stall detection would notice a Python call.
        forwarding = {
            "__getattr__": staticmethod(partial(getattr, module)),
            "__setattr__": staticmethod(partial(setattr, module)),
            "__dict__": vars(module),
        }
        view_class = type(name, (), {"__slots__": (), **forwarding})
        _views[name] = view_class()  # before it is filled, because `os` and `os.path` refer to each other
        for key, value in list(vars(module).items()):
            is_constant = callable(value) or (name, key) in (("os", "path"), ("sys", "platform"))
            if is_constant and not key.endswith(("__", "hook")):  # a program is meant to replace `excepthook`
                setattr(view_class, key, staticmethod(_unmocked(value)))
    return _views[name]


def _copy_with_globals(function: Any, namespace: dict[str, Any]) -> FunctionType:
    copy = FunctionType(function.__code__, namespace, None, function.__defaults__, function.__closure__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy
