"""Refuses calls that a simulated peer does not support. The message names the call and an alternative."""

import _posixsubprocess
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_PROCESS: Final = (
    "a simulated peer is one process: run the other program as a peer of its own, or call its code in a thread"
)
_CALLS: Final = {
    "multiprocessing.Process": _PROCESS,
    "os.exec": _PROCESS,
    "os.fork": _PROCESS,
    "os.forkpty": _PROCESS,
    "os.posix_spawn": _PROCESS,
    "os.spawn": _PROCESS,
    "os.system": _PROCESS,
    "subprocess.Popen": _PROCESS,
    "os.kill": "a simulated peer can signal itself only",
    "os.killpg": "a simulated peer can signal itself only",
    "signal.pthread_kill": "a simulated peer can signal itself only",
}
_OWN_SOCKETS: Final = (*("confluent_kafka", "gevent", "grpc", "psycopg", "psycopg2", "pycurl", "uvloop", "zmq"),)


class NotSimulatedError(OSError):
    """A call that works on real machines but not in a simulated peer."""


def refuse_call(event: str, arguments: tuple[object, ...]) -> None:
    """Refuse a call that has effects outside the simulation. This is an audit hook (PEP 578)."""
    advice = _CALLS.get(event)
    if advice is not None:
        shown = repr(arguments[0])[:200] if arguments else ""
        raise NotSimulatedError(f"{event}({shown}) is not simulated: {advice}")


class OwnSocketsFinder:
    """Refuses to import modules whose C code opens real sockets. Programs that treat such a module as optional still work."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Raise ImportError for such a module. Leave all others to the next finder."""
        del path, target
        if name in _OWN_SOCKETS:
            raise ImportError(
                f"{name} is not simulated: its C code opens sockets of its own, past the simulated network. "
                "Use a package written in Python, or put your own code behind an interface and replace this part",
                name=name,
            )
        if name == "_interpreters":
            raise ImportError(
                "subinterpreters are not simulated: they see the real clock and network. Use threads", name=name
            )
        return None


def install() -> None:
    """Refuse such imports for the rest of the process. `importlib.util.find_spec` finds no such module."""
    import importlib.util  # noqa: PLC0415  # imports `threading`, whose parts must be replaced before

    sys.meta_path.insert(0, OwnSocketsFinder())
    original = importlib.util.find_spec

    def find_spec(name: str, package: str | None = None) -> ModuleSpec | None:
        return None if name in _OWN_SOCKETS else original(name, package)

    importlib.util.find_spec = find_spec


def install_in_peer() -> None:
    """Refuse such calls too. Templates do not use this hook, because they must fork."""
    sys.addaudithook(refuse_call)
    # The start methods `spawn` and `forkserver` raise no audit event.
    vars(_posixsubprocess)["fork_exec"] = lambda *_: refuse_call("multiprocessing.Process", ())
