"""`Plugin`: everything that a package adds to simharness, behind one entry point.

A declaration names its code as `module:attribute`, and each part is imported on first use.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Literal, NamedTuple

from simharness.support.checked import checked

HookName = Literal[
    "check_block",
    "decode_event",
    "describe_event",
    "coverage",
    "examination",
    "failure",
    "fault_timing",
    "job_context",
    "report_errors",
    "service_search",
    "story",
]
"""The names of all hooks; see `hooks.py`."""


@checked
class Subcommand(NamedTuple):
    """A `simharness` subcommand.

    Attributes:
        module: The module that has `add_options(parser)` and `run(args) -> int`.
            `parser` is an `argparse.ArgumentParser`.
        summary: One line for `--help`.
        exit_codes: The meaning of the exit codes, for `--help`.
        purpose: The heading under which `--help` lists it.
        runs_project_code: Whether it honours pytest's `pythonpath`. Leave it off if the command may run in an untrusted
            directory, whose configuration must not decide what the command imports.

    Example:
        >>> dump = sim.extension.Subcommand("kv.dump", "print the keys in a bundle")
        >>> SYSTEM = sim.extension.Plugin(commands={"kv-dump": dump})  # simharness kv-dump
    """

    module: str
    summary: str
    exit_codes: str = "0 done, 2 bad input"
    purpose: str = "commands of installed systems"
    runs_project_code: bool = False


@checked
class Option(NamedTuple):
    """A `kind_config` field that the command line can set in all peers: `--option SYSTEM.NAME=VALUE`.

    Attributes:
        fields: The field for each host kind. `node.profile` is a field in the `node` table; peers without it are unchanged.
            The host kind must keep the field in the resolved `kind_config`, to show that the option was applied.
        choices: The valid values, or `module:attribute` of an iterable of them.
        is_list: Whether the field is a list. If so, values are appended and the option may be repeated.
        warning: For an option that weakens a verdict. Reports show it with the values, even if a scenario file sets the field.

    Example:
        >>> sync = sim.extension.Option({"kv": "sync"}, choices=("always", "never"))
        >>> SYSTEM = sim.extension.Plugin(options={"sync": sync})  # --option kv.sync=never
    """

    fields: Mapping[str, str]
    choices: tuple[str, ...] | str
    is_list: bool = False
    warning: str = ""


@checked
class Plugin(NamedTuple):
    """The parts that a packaged system adds. Register it under its name in the `simharness.systems` entry-point group.

    Attributes:
        kinds: Host kinds by their name in scenario files.
        assertions: Assertion classes by their name in scenario files.
        checks: Short names for code that a scenario file would otherwise name as `module:name`, usually check functions.
            A saved file then stays valid when the module moves.
        faults: Fault classes by their name in scenario files, which each class repeats as its `tag`.
        properties: Subclasses of `SimulationMachine` by their name in `simharness sweep`.
        targets: Subclasses of `SweepTarget` by their name in `simharness sweep`, for runs that no property draws.
        bugs: A sequence of `PlantedBug`, which `simharness bugs` searches for.
        options: Options by name. The `bug` option enables planted bugs; `--bug NAME` is its short form.
        commands: `simharness` subcommands by name.
        hooks: Functions by the name of a hook. Hooks serve the plugins that ship with simharness, and may change in any release.
        driver: The `DriverKind` that defines the table `[test]`. It is internal too.
        extended_commands: For a command of the core, the module that extends it and runs in its place. It is internal too.

    Example:
        >>> SYSTEM = sim.extension.Plugin(
        ...     kinds={"kv": "kv:SERVER"},
        ...     properties={"kv_store": "kv:Store"},
        ...     options={"bug": sim.extension.Option({"kv": "bugs"}, ("no_sync",), is_list=True)},
        ... )
    """

    kinds: Mapping[str, str] = MappingProxyType({})
    assertions: Mapping[str, str] = MappingProxyType({})
    checks: Mapping[str, str] = MappingProxyType({})
    faults: Mapping[str, str] = MappingProxyType({})
    properties: Mapping[str, str] = MappingProxyType({})
    targets: Mapping[str, str] = MappingProxyType({})
    bugs: str | None = None
    options: Mapping[str, Option] = MappingProxyType({})
    commands: Mapping[str, Subcommand] = MappingProxyType({})
    hooks: Mapping[HookName, str] = MappingProxyType({})
    driver: str | None = None
    extended_commands: Mapping[str, str] = MappingProxyType({})
