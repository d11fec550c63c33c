"""The host kind `program`: it validates the configuration and builds hosts."""

import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec

from simharness.processes.host.process_config import ProcessConfig, check_outage_errors
from simharness.processes.host.process_host import ProcessKind, check_forwarded_ports, check_real_paths
from simharness.processes.program.host import PeerFiles, ProgramHost
from simharness.processes.program.template_process import TemplateKey, warm_template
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
from simharness.simulator.disk.interface import Disk  # noqa: TC001  # the types of a run are loaded anyway
from simharness.simulator.hosts.host import Host, HostContext
from simharness.simulator.hosts.kind import ConfigError, PeerFacts, Validated
from simharness.simulator.process_formats.program_events import (
    PROGRAM_KIND,
)
from simharness.simulator.scenario_files.env_files import variables_of
from simharness.support.errors import InputError
from simharness.support.run_context import measured_coverage

_NAME: Final = r"[^\W\d]\w*(\.[^\W\d]\w*)*"
_ENTRY: Final = re.compile(rf"(?P<module>{_NAME})(:{_NAME})?")
_TOLERATED: Final = re.compile(rf"({_NAME}|never awaited)( at .+:\d+( \(unread\))?)?|exit (status|signal) -?\d+")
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

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check the names and paths in a `kind_config`, without importing the program."""
        if sys.platform not in _PLATFORMS:
            rule = f"programs run on Linux and macOS only, not on {sys.platform}. Use a Linux container or a virtual machine"
            return Validated({}, (ConfigError("kind", rule),))
        return Validated.of(config, [*_errors(config), *check_forwarded_ports(config, facts)])

    @reporting_full_disk()
    def new(self, context: HostContext) -> Host:
        """Build the host of one process. The process starts with `start`."""
        try:
            template = warm_template(_template_key(context))
        except ImportError as error:
            raise InputError(file=context.config["entry"], field="preload", rule=f"cannot import {error}") from None
        files = self._files.get(context.disk)
        if files is None:
            files = self._files[context.disk] = PeerFiles(template, context.disk)
        return ProgramHost(context, template, files)


def _wrong_code_names(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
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


def _errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each name or path that is wrong."""
    yield from check_real_paths(config)
    yield from check_outage_errors(config)
    yield from _wrong_code_names(config)
    for index, name in enumerate(config["tolerate"]):
        if not _TOLERATED.fullmatch(name):
            examples = "`ConnectionError`, `KeyError at app.py:15`, `exit status 3` or `deadlock`"
            yield f"tolerate[{index}]", f"must name a failure, as in {examples}"


def _template_key(context: HostContext) -> TemplateKey:
    """Return the template of a peer. Peers that differ only in `entry` and in the values of `env` share one (ruling Z4)."""
    config, env = context.config, variables_of(context.config)
    programs = [peer.kind_config for peer in context.peers if peer.kind == PROGRAM_KIND]
    others = [variables_of(program) for program in programs]
    # The time zone always belongs to the template, because C code reads it.
    names = sorted({name for other in (env, *others) for name in other} - {"TZ"})
    differing = tuple(name for name in names if any(other.get(name) != env.get(name) for other in others))
    return TemplateKey(
        preload=tuple(config["preload"]),
        optional=_packages(config, programs),
        env=tuple((name, value) for name, value in env.items() if name not in differing),
        peer_variables=differing,
        writable=tuple(os.path.realpath(path) for path in config["writable"]),
        measured_packages=measured_coverage.measured_packages(),
    )


def _packages(config: Mapping[str, Any], programs: Sequence[Mapping[str, Any]]) -> tuple[str, ...]:
    """Return the installed modules that a peer imports, with those of the peers that share its template."""
    path = tuple(search_path())
    own = _imports(config["entry"], tuple(config["args"]), path)
    if not own.allows_others:
        return own.packages
    alike = [other for other in programs if all(other.get(key) == config[key] for key in ("preload", "writable"))]
    starts = dict.fromkeys((other["entry"], tuple(other.get("args", ()))) for other in alike)
    imports = [*[_imports(*start, path) for start in starts], own]
    return tuple(dict.fromkeys(name for other in imports if other.allows_others for name in other.packages))


@lru_cache(maxsize=256)
def _imports(entry: str, args: tuple[str, ...], _path: tuple[str, ...]) -> ProgramImports:
    return with_arguments(imports_of(entry.partition(":")[0]), args)


KIND: Final = ProgramKind()
