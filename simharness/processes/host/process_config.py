"""The settings that programs and executables share."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import msgspec


class EnvFile(msgspec.Struct):
    """A real file with lines `NAME=value`."""

    path: str
    fingerprint: str = ""
    """Stands for its content when the scenario was saved. Without one, a replay reports no change."""


class ProcessConfig(msgspec.Struct):
    """The part of a `kind_config` that means the same in both runtimes."""

    env: dict[str, str] = {}
    """Environment variables."""
    env_files: list[EnvFile] | None = None
    """Files with more variables, which are read when the peer starts. `env` wins over them."""
    preload: list[str] = []
    """Modules that are imported once for all peers. Installed modules that the code imports at its top are always included."""
    python_path: list[str] = []
    """Real directories in which the peer looks for Python modules first."""
    writable: list[str] = []
    """Real files and directories that the peer may change."""
    thread_order: Literal["first", "drawn"] = "first"
    """Which thread runs next: the one that has waited longest, or a random one."""
    power_loss: bool = False
    """Whether a kill is a loss of power, which takes content and names that were not synced."""
    decoder: str = ""
    """`module:function` that describes data of the peer in the picture of a run. It returns None for data of another format."""
    tolerate: list[str] = []
    """Failures that do not fail the run, such as `ConnectionError` with its subclasses, or `exit status 3`."""
    outage_errors: list[str] | None = None
    """Further classes of errors that an outage causes, such as `shop.payments.GatewayDown` with its subclasses."""
    turn_seconds: Annotated[int, msgspec.Meta(ge=1, le=3600)] = 60
    """How long a thread may compute in real time without waiting."""
    max_busy_calls: Annotated[int, msgspec.Meta(ge=1)] = 250_000
    """How many system calls the peer may make in a burst. Each virtual second allows a fiftieth of them more."""
    forwarded_ports: dict[str, list[Annotated[int, msgspec.Meta(ge=1, le=65_535)]]] | None = None
    """Other peers, each with those of its TCP ports that this peer reaches at `localhost`."""


def check_outage_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each entry of `outage_errors` that is not a qualified name."""
    for index, name in enumerate(config.get("outage_errors") or ()):
        if not re.fullmatch(r"[\w-]+(\.[\w<>-]+)+", name):
            yield f"outage_errors[{index}]", "must name a class with its module, as in `shop.payments.GatewayDown`"
