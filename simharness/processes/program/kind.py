"""The host kind `program`: validate a peer's configuration and build its hosts.

The plugin registry loads `KIND`. To start quickly, each program is forked from a *template*, a
process that has already imported the installed packages. Templates are slow to start, so this
module also works out which peers can share one.
"""

import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec

from simharness.processes.host import measured_coverage
from simharness.processes.host.process_kind import (
    ProcessConfig,
    ProcessKind,
    check_forwarded_ports,
    check_shared_settings,
)
from simharness.processes.program.host import PeerFiles, ProgramHost
from simharness.processes.program.template_process import TemplateKey, warm_template
from simharness.processes.shared.env_files import variables_of
from simharness.processes.shared.exits import DECLARATION
from simharness.processes.shared.module_search import (
    SEARCHED,
    ProgramImports,
    imports_of,
    missing_module,
    search_path,
    with_arguments,
    wrong_preload,
)
from simharness.processes.shared.outside import reporting_full_disk
from simharness.processes.shared.program_events import PROGRAM_KIND
from simharness.simulator.disk.interface import Disk  # noqa: TC001  # the types of a run are loaded anyway
from simharness.simulator.hosts.external import SHARES_IMPORTS
from simharness.simulator.hosts.host import Host, HostContext
from simharness.simulator.hosts.kind import ConfigError, PeerFacts, Validated
from simharness.support.errors import InputError

_DOTTED_NAME: Final = r"[^\W\d]\w*(\.[^\W\d]\w*)*"
_ENTRY: Final = re.compile(rf"(?P<module>{_DOTTED_NAME})(:{_DOTTED_NAME})?")
_TOLERATED: Final = re.compile(rf"({_DOTTED_NAME}|never awaited)( at .+:\d+( \(unread\))?)?|{DECLARATION.pattern}")
_PLATFORMS: Final = ("linux", "darwin")


class ProgramConfig(ProcessConfig):
    """The `kind_config` of a program."""

    entry: str = ""
    """`module:function`, or `module` to run it like `python -m`. It is required."""
    args: list[str] = msgspec.field(default_factory=list)
    """The elements of `sys.argv` after the first."""


class ProgramKind(ProcessKind):
    """Runs Python programs."""

    Config = ProgramConfig
    kind_tag = PROGRAM_KIND
    table = PROGRAM_KIND
    dispatch_cost = 20

    def __init__(self) -> None:
        self._files: WeakKeyDictionary[Disk, PeerFiles] = WeakKeyDictionary()
        """Keyed by the peer's disk, so that files survive restarts but not the end of the run."""

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check the names and paths in a `kind_config`, without importing the program."""
        if sys.platform not in _PLATFORMS:
            rule = f"programs run on Linux and macOS only, not on {sys.platform}. Use a Linux container or a virtual machine"
            return Validated({}, (ConfigError("kind", rule),))
        return Validated.of(config, [*_check_config(config), *check_forwarded_ports(config, facts)])

    @reporting_full_disk()
    def new(self, context: HostContext) -> Host:
        """Build the host of one process. The process starts with `start`."""
        try:
            template = warm_template(_template_key(context))
        except ImportError as error:
            raise InputError(file=context.config["entry"], field="preload", rule=f"cannot import {error}") from None
        files = self._files.get(context.disk)
        if files is None:
            files = PeerFiles(template, context.disk)
            self._files[context.disk] = files
        return ProgramHost(context, template, files)


def _check_code_references(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each module or function that is named wrongly."""
    if not (match := _ENTRY.fullmatch(config["entry"])):
        yield "entry", "must name a function, as in `my_app.node:main`, or a module"
    elif (missing := missing_module(match["module"])) is not None:
        yield "entry", f"there is no module {missing!r} {SEARCHED}"
    decoder = config["decoder"]
    if decoder and not (":" in decoder and _ENTRY.fullmatch(decoder)):
        yield "decoder", "must name a function, as in `my_app.formats:describe`"
    elif decoder and decoder.partition(":")[0] == config["entry"].partition(":")[0]:
        yield (
            "decoder",
            "is imported outside the simulation, where the program must not run; move it to a separate module",
        )
    yield from wrong_preload(config["preload"])


def _check_config(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each name or path that is wrong."""
    yield from check_shared_settings(config)
    yield from _check_code_references(config)
    for index, name in enumerate(config["tolerate"]):
        if not _TOLERATED.fullmatch(name):
            examples = "`ConnectionError`, `KeyError at app.py:15`, `exit status 3` or `deadlock`"
            yield f"tolerate[{index}]", f"must name a failure, as in {examples}"


def _template_key(context: HostContext) -> TemplateKey:
    """Describe the template that a peer needs.

    Environment variables that differ between peers are left out, so that peers that differ only in
    `entry` and `env` can share a template. Those variables are set after the fork.
    """
    config = context.config
    env = variables_of(context.config)
    programs = [peer.kind_config for peer in context.peers if peer.kind == PROGRAM_KIND]
    differing = _differing_variables(env, [variables_of(program) for program in programs])
    imports = _imports_to_preload(config, programs)
    is_shared = config.get(SHARES_IMPORTS) is not False
    return TemplateKey(
        preload=tuple(config["preload"]) if is_shared else (),
        optional=imports.packages if is_shared else (),
        env=tuple((name, value) for name, value in env.items() if name not in differing),
        watched_variables=tuple(sorted({*differing, *imports.variables})),
        writable=tuple(os.path.realpath(path) for path in config["writable"]),
        measured_packages=measured_coverage.measured_packages(),
    )


def _differing_variables(env: Mapping[str, str], peer_envs: Sequence[Mapping[str, str]]) -> tuple[str, ...]:
    """Return the sorted names of the variables that do not have the same value in all peers."""
    names = set(env).union(*peer_envs)
    # The time zone must always be set in the template, because C code reads it.
    names.discard("TZ")
    return tuple(name for name in sorted(names) if any(other.get(name) != env.get(name) for other in peer_envs))


def _imports_to_preload(config: Mapping[str, Any], programs: Sequence[Mapping[str, Any]]) -> ProgramImports:
    """Return the imports of this peer and of the peers that share its template."""
    path = tuple(search_path())
    own_imports = _scan_imports(config["entry"], tuple(config["args"]), path)
    if not own_imports.allows_others:
        # For example, the program applies monkey patches that other packages must see.
        return own_imports

    # Go in scenario order, so that all peers that can share a template compute the same key.
    packages: list[str] = []
    variables: list[str] = []
    for other in programs:
        if other.get("preload") == config["preload"] and other.get("writable") == config["writable"]:
            imports = _scan_imports(other["entry"], tuple(other.get("args", ())), path)
            if imports.allows_others:
                packages += imports.packages
                variables += imports.variables
    packages += own_imports.packages
    variables += own_imports.variables
    return own_imports._replace(packages=tuple(dict.fromkeys(packages)), variables=tuple(variables))


@lru_cache(maxsize=256)
def _scan_imports(entry: str, args: tuple[str, ...], _search_path: tuple[str, ...]) -> ProgramImports:
    """Find a program's imports without running it. The search path only serves as a cache key."""
    module, _, _ = entry.partition(":")
    return with_arguments(imports_of(module), args)


KIND: Final = ProgramKind()
