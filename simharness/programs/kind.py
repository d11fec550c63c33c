"""The host kind `program`: it validates the configuration and builds hosts."""

import os
import re
import sys
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from simharness.contracts.disk import Disk  # noqa: TC001  # the types of a run are loaded anyway
from simharness.contracts.host import Complaint, Host, HostContext, Kind, PeerFacts, Validated
from simharness.contracts.program_events import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED, PROGRAM_KIND, PROGRAM_WAITING
from simharness.core.errors import InputError
from simharness.programs.host import Breakpoint, ProgramHost
from simharness.programs.module_search import missing_module, packages_imported_by, search_path
from simharness.programs.packets import Addresses, PacketCodec
from simharness.programs.peer_files import PeerFiles
from simharness.programs.template_process import TemplateKey, warm_template
from simharness.scenario.kind_config import ConfigReader

_FIELDS: Final = (
    "entry",
    "args",
    "env",
    "preload",
    "writable",
    "thread_order",
    "power_loss",
    "turn_seconds",
    "decoder",
    "tolerate",
)
_NAME: Final = r"[^\W\d]\w*(\.[^\W\d]\w*)*"
_ENTRY: Final = re.compile(rf"(?P<module>{_NAME})(:{_NAME})?")
_MODULE: Final = re.compile(_NAME)
_TOLERATED: Final = re.compile(rf"({_NAME}|never awaited)( at .+:\d+( \(unread\))?)?|exit (status|signal) -?\d+")
_SEARCHED: Final = "in the working directory or on the Python path"
_ORDERS: Final = ("first", "drawn")
_PLATFORMS: Final = ("linux", "darwin")


class ProgramKind(Kind):
    """Runs Python programs. `kind_config` has these fields, with defaults in brackets.

    - `entry`: `module:function`, or `module` to run it like `python -m`;
    - `args`: the elements of `sys.argv` after the first (none);
    - `env`: environment variables (none);
    - `preload`: modules that are imported once for all peers (none). Installed modules that the program imports at the top of its
    modules are always included;
    - `writable`: real files and directories that the program may change (none);
    - `thread_order`: which thread runs next. `first` is the one that has waited longest, `drawn` a random one (`first`);
    - `power_loss`: whether a kill loses file content that was not synced (false);
    - `turn_seconds`: how long the program may compute in real time without waiting (60);
    - `decoder`: `module:function` that describes data of the program in the picture of a run. It returns None for data of another
    format (none);
    - `tolerate`: failures that do not fail the run, such as `ConnectionError` with its subclasses, or `exit status 3` (none).
    """

    kind_tag = PROGRAM_KIND
    table = PROGRAM_KIND
    codec = PacketCodec()
    ticks = False
    always_rebuilt = True
    live_process = None
    dispatch_cost = 20
    event_kinds = (
        "ProgramPrinted",
        "ProgramLogged",
        PROGRAM_FAILED,
        PROGRAM_ERROR_TOLERATED,
        PROGRAM_WAITING,
        "ProgramEnded",
    )
    records_other_events = True
    accepts = (
        *("peer_kill", "peer_resurrect", "peer_pause", "peer_slow", "process_exit", "process_signal"),
        *("clock_offset", "clock_drift"),
    )

    def __init__(self) -> None:
        self.breakpoints: dict[str, Breakpoint] = {}
        """Peers in which a debugger opens."""
        self._files: WeakKeyDictionary[Disk, PeerFiles] = WeakKeyDictionary()

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Validate and resolve a `kind_config`, without importing the program."""
        if sys.platform not in _PLATFORMS:
            rule = f"programs run on Linux and macOS only, not on {sys.platform}. Use a Linux container or a virtual machine"
            return Validated({}, (Complaint("kind", rule),))
        reader = ConfigReader(config, known=_FIELDS)
        entry = config.get("entry")
        if not isinstance(entry, str) or not (match := _ENTRY.fullmatch(entry)):
            reader.complain("entry", "must name a function, as in `my_app.node:main`, or a module")
        elif (missing := missing_module(match["module"])) is not None:
            reader.complain("entry", f"there is no module {missing!r} {_SEARCHED}")
        decoder = config.get("decoder", "")
        if decoder != "" and not (isinstance(decoder, str) and ":" in decoder and _ENTRY.fullmatch(decoder)):
            reader.complain("decoder", "must name a function, as in `my_app.node:describe`")
        args = reader.texts("args")
        preload = reader.texts("preload")
        env = reader.text_table("env")
        for index, name in enumerate(preload):
            if not _MODULE.fullmatch(name):
                reader.complain(f"preload[{index}]", "must be the name of a module")
            elif (missing := missing_module(name)) is not None:
                reader.complain(f"preload[{index}]", f"there is no module {missing!r} {_SEARCHED}")
        order = reader.choice("thread_order", _ORDERS)
        if facts.initial_state != "ready":
            reader.complaints.append(Complaint("initial_state", 'a program starts "ready"'))
        resolved = {
            "entry": entry,
            "args": args,
            "env": env,
            "preload": preload,
            "writable": _existing_paths(reader, "writable"),
            "thread_order": order,
            "power_loss": reader.boolean("power_loss", default=False),
            "decoder": decoder,
            "tolerate": _tolerated(reader),
            "turn_seconds": reader.integer("turn_seconds", 60, low=1, high=3600),
        }
        return Validated(resolved, tuple(reader.complaints))

    def new(self, context: HostContext) -> Host:
        """Build the host of one process. The process starts with `start`."""
        try:
            template = warm_template(_template_key(context))
        except ImportError as error:
            raise InputError(file=context.config["entry"], field="preload", rule=f"cannot import {error}") from None
        files = self._files.get(context.disk)
        if files is None:
            files = self._files[context.disk] = PeerFiles(template, context.disk)
        addresses = _addresses(tuple(peer.id for peer in context.peers))
        return ProgramHost(context, template, files, addresses, self.breakpoints.get(context.host_id))


def _tolerated(reader: ConfigReader) -> list[str]:
    names = reader.texts("tolerate")
    for index, name in enumerate(names):
        if not _TOLERATED.fullmatch(name):
            examples = "`ConnectionError`, `KeyError at app.py:15`, `exit status 3` or `deadlock`"
            reader.complain(f"tolerate[{index}]", f"must name a failure, as in {examples}")
    return names


def _existing_paths(reader: ConfigReader, field: str) -> list[str]:
    """Read a list of paths. They must exist, because Landlock grants rights to files, not to names."""
    paths = reader.texts(field)
    for index, path in enumerate(paths):
        if not os.path.exists(path):  # noqa: PTH110  # it raises no error for any text
            reader.complain(f"{field}[{index}]", f"there is no file or directory {path!r}. Create it before the run")
    return paths


def _template_key(context: HostContext) -> TemplateKey:
    """Return the template of a peer. Peers that differ only in the values of `env` share one."""
    config, env = context.config, context.config["env"]
    others = [peer.kind_config.get("env", {}) for peer in context.peers if peer.kind == PROGRAM_KIND]
    # The time zone always belongs to the template, because C code reads it.
    names = sorted({name for other in (env, *others) for name in other} - {"TZ"})
    differing = tuple(name for name in names if any(other.get(name) != env.get(name) for other in others))
    return TemplateKey(
        preload=tuple(config["preload"]),
        optional=_imports(config["entry"], tuple(search_path())),
        env=tuple((name, value) for name, value in env.items() if name not in differing),
        peer_variables=differing,
        writable=tuple(os.path.realpath(path) for path in config["writable"]),
    )


@lru_cache(maxsize=16)
def _addresses(peers: tuple[str, ...]) -> Addresses:
    return Addresses(peers)


@lru_cache(maxsize=16)
def _imports(entry: str, _path: tuple[str, ...]) -> tuple[str, ...]:
    module = entry.partition(":")[0]
    return tuple([name for name in packages_imported_by(module) if name != module])


KIND: Final = ProgramKind()
