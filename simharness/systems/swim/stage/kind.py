"""The host kind `stage`: the schema, defaults and validation of its `kind_config` (§6A, §8.2).

A stage supervises one scripted worker process, and may embed a SWIM node that gossips the stage's
names. Validation errors are (field, message) pairs. The host is imported only when one is built, so
that `simharness check` starts quickly.
"""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec

from simharness import fault
from simharness.extension import Kind, PeerFacts, Validated
from simharness.host import HostContext
from simharness.systems.swim.config import MAX_TEXT_BYTES
from simharness.systems.swim.kind import EVENT_KINDS, SwimTable, is_valid_text, resolve_node
from simharness.systems.swim.kind import KIND as SWIM

if TYPE_CHECKING:
    from simharness.extension import Codec
    from simharness.host import Host

_Delay = Annotated[int, msgspec.Meta(ge=0)]


class WorkerScript(msgspec.Struct):
    """The script of a stage's worker process. Times count from the start of the stage."""

    ready_after_ns: _Delay | None = None
    """0 unless given."""
    never_ready: bool = False
    exit_after_ns: _Delay | None = None
    """Without it, the worker does not exit by itself."""
    exit_code: Annotated[int, msgspec.Meta(ge=0, le=255)] | None = None
    """0 unless it or `exit_signal` is given."""
    exit_signal: Annotated[int, msgspec.Meta(ge=1, le=64)] | None = None
    exit_reason: str | None = None
    ready_name: str | None = None
    """A further name that is published when the worker is ready."""


class StageConfig(msgspec.Struct):
    """The `kind_config` of a stage. `name` and `address` must not stay empty."""

    name: str = ""
    address: str = ""
    node: SwimTable | None = None
    """The embedded node. With seeds it joins through them; without, it knows every member."""
    subprocess: WorkerScript | None = None
    """Without it there is no worker process, and only the mutation `worker_exit` ends the stage."""


class StageKind(Kind):
    """A stage of a pipeline, with an optional SWIM node and an optional worker process."""

    Config = StageConfig
    kind_tag = "stage"
    initial_state = "cold"
    initial_states = ("cold",)
    uses_wall_clock = True
    records_halt = True
    accepts = (*Kind.accepts, fault.PeerSlow, fault.WorkerExit)
    event_kinds = (
        "SubprocessExited",
        "SubprocessSpawned",
        "register_name",
        "stage_lifecycle",
        "worker_exited",
        "worker_ready",
        *EVENT_KINDS,
    )
    live_process = "simharness.systems.swim.stage.live.process:StageProcess"
    always_rebuilt = True
    """A stage runs only once.

    A resurrection always creates a new, cold stage, whatever `preserve_state` says (§6A.2).
    """

    @cached_property
    def codec(self) -> "Codec":  # type: ignore[override]  # a cached property can be set
        """The codec of the embedded node. A stage without a node sends no messages and refuses received ones (§6A.5)."""
        return SWIM.codec

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check the rules across fields, and fill in the defaults that depend on other fields."""
        resolved = dict(config)
        has_node = "node" in config
        errors = [
            *_string_errors(config, "name", is_gossiped=has_node),
            *_string_errors(config, "address", is_gossiped=False),
        ]
        if has_node:
            resolved["node"], node_errors = resolve_node(config["node"], facts)
            if config["name"] in config["node"]["names"]:
                node_errors.append(("names", "the stage itself registers its name, when it starts running"))
            errors += [(f"node.{field}", rule) for field, rule in node_errors]
        if "subprocess" in config:
            script = config["subprocess"]
            resolved["subprocess"] = _resolved_script(script)
            errors += [(f"subprocess.{field}", rule) for field, rule in _script_errors(script, is_gossiped=has_node)]
        return Validated.of(resolved, errors)

    def state_of(self, host: str, event: Mapping[str, Any]) -> tuple[str, str] | None:
        """Return what the embedded node reports."""
        return SWIM.state_of(host, event)

    def new(self, context: HostContext) -> "Host":
        """Build one instance."""
        from simharness.systems.swim.stage.host import StageHost  # noqa: PLC0415  # `check` must not import the node

        return StageHost(context)


def _string_errors(table: Mapping[str, Any], field: str, *, is_gossiped: bool) -> Iterator[tuple[str, str]]:
    """Check an optional string field. A string that the node gossips must also fit into a message."""
    value = table.get(field)
    if value == "":
        yield field, "must be a non-empty string"
    elif value is not None and is_gossiped and not is_valid_text(value):
        yield field, f"a name that a node carries has at most {MAX_TEXT_BYTES} bytes as JSON text"


def _script_errors(script: Mapping[str, Any], *, is_gossiped: bool) -> Iterator[tuple[str, str]]:
    if script["never_ready"] and "ready_after_ns" in script:
        yield "ready_after_ns", "contradicts never_ready"
    if "exit_after_ns" not in script:
        for field in ("exit_code", "exit_signal", "exit_reason"):
            if field in script:
                yield field, "needs exit_after_ns: a worker that stays has no end"
    elif "exit_signal" in script and "exit_code" in script:
        yield "exit_signal", "a process ends by exit_code or by exit_signal, not by both"
    yield from _string_errors(script, "exit_reason", is_gossiped=False)
    yield from _string_errors(script, "ready_name", is_gossiped=is_gossiped)


def _resolved_script(script: Mapping[str, Any]) -> dict[str, Any]:
    """Return the script with its defaults filled in, and only the fields that apply."""
    resolved: dict[str, Any] = {}
    if script["never_ready"]:
        resolved["never_ready"] = True
    else:
        resolved["ready_after_ns"] = script.get("ready_after_ns", 0)
    if "exit_after_ns" in script:
        resolved["exit_after_ns"] = script["exit_after_ns"]
        if "exit_signal" in script:
            resolved["exit_signal"] = script["exit_signal"]
            default_reason = f"signal {resolved['exit_signal']}"
        else:
            resolved["exit_code"] = script.get("exit_code", 0)
            default_reason = f"exit code {resolved['exit_code']}"
        resolved["exit_reason"] = script.get("exit_reason", default_reason)
    if "ready_name" in script:
        resolved["ready_name"] = script["ready_name"]
    return resolved


KIND: Final = StageKind()
