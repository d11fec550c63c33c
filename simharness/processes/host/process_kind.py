"""The scenario settings that programs and executables share.

Each of the two host kinds extends `ProcessConfig` to define the schema of a peer's `kind_config`.
"Real" paths refer to the machine that runs the simulation.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import msgspec

from simharness.processes.shared.exits import DECLARATION


class EnvFile(msgspec.Struct):
    """A real file with lines `NAME=value`."""

    path: str
    fingerprint: str = ""
    """Identifies the content at the time the scenario was saved. If empty, a replay reports no change."""


class ProcessConfig(msgspec.Struct):
    """The `kind_config` fields that mean the same for programs and executables."""

    env: dict[str, str] = {}
    """Environment variables."""
    env_files: list[EnvFile] | None = None
    """Files with more variables, read when the peer starts. `env` takes precedence."""
    preload: list[str] = []
    """Modules to import once for all peers, besides the installed modules that are preloaded automatically."""
    shares_imports: bool | None = None
    """False makes the peer import all modules itself, which is slower. A search sets that if a shared import is stale."""
    python_path: list[str] = []
    """Real directories in which the peer looks for Python modules first."""
    writable: list[str] = []
    """Real files and directories that the peer may change."""
    thread_order: Literal["first", "drawn"] = "first"
    """Which thread runs next: the one that has waited longest, or a random one."""
    power_loss: bool = False
    """Whether a kill acts as a power loss, which discards unsynced data and directory entries."""
    decoder: str = ""
    """A `module:function` that describes the peer's traffic in reports, or returns None if it cannot."""
    log_events: list[dict[str, str | int | bool | list[str]]] | None = None
    """Rules that turn log lines into events. Each has a `pattern` with named groups, a `kind`, and constant fields."""
    tolerate: list[str] = []
    """Failures that do not fail the run, such as `ConnectionError` with its subclasses, or `exit status 3`."""
    outage_errors: list[str] | None = None
    """More exception classes (with subclasses) and exits that an outage explains, such as `shop.GatewayDown` or `exit status 3`."""
    turn_seconds: Annotated[int, msgspec.Meta(ge=1, le=3600)] = 60
    """How long a thread may compute in real time without waiting."""
    max_busy_calls: Annotated[int, msgspec.Meta(ge=1)] = 250_000
    """The maximum burst of system calls. The allowance refills by 2% per virtual second."""
    forwarded_ports: dict[str, list[Annotated[int, msgspec.Meta(ge=1, le=65_535)]]] | None = None
    """Maps other peers to the TCP ports of theirs that this peer can reach at `localhost`."""


def check_outage_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each entry of `outage_errors` that is neither a qualified name nor an exit."""
    for index, name in enumerate(config.get("outage_errors") or ()):
        if not re.fullmatch(r"[\w-]+(\.[\w<>-]+)+", name) and not DECLARATION.fullmatch(name):
            rule = "must name a class with its module, as in `shop.payments.GatewayDown`, or an exit, as in `exit status 3`"
            yield f"outage_errors[{index}]", rule
