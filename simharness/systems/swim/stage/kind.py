"""The host kind `stage`, with the validation of its `kind_config` (§6A, §8.2). It imports no host, so that `check` stays fast."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec

from simharness import fault
from simharness.extension import Kind, PeerFacts, Validated
from simharness.host import HostContext
from simharness.systems.swim.config import MAX_TEXT_BYTES
from simharness.systems.swim.kind import EVENT_KINDS, SwimTable, fits, resolve_node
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
    """The embedded node. With seeds it joins through them; without, it knows every member (ruling S2)."""
    subprocess: WorkerScript | None = None
    """Without it there is no worker process, and only the mutation `worker_exit` ends the stage."""


class StageKind(Kind):
    """A stage of a pipeline, with an optional SWIM node and an optional worker process."""

    Config = StageConfig
    kind_tag = "stage"
    initial_state = "cold"
    initial_states = ("cold",)
    uses_wall_clock = True
    accepts = (*Kind.accepts, fault.PeerSlow, fault.WorkerExit)
    event_kinds = (
        *("SubprocessExited", "SubprocessSpawned", "register_name", "stage_lifecycle", "worker_exited", "worker_ready"),
        *EVENT_KINDS,
    )
    live_process = "simharness.systems.swim.stage.live.process:StageProcess"
    always_rebuilt = True
    """A stage runs only once.

    A resurrection always creates a new, cold stage, whatever `preserve_state` says (§6A.2, ruling E25).
    """

    @cached_property
    def codec(self) -> "Codec":  # type: ignore[override]  # a cached property can be set
        """The codec of the embedded node. A stage without a node sends no messages and refuses received ones (§6A.5)."""
        return SWIM.codec

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check the rules across fields, and fill in the defaults that depend on other fields."""
        resolved, shared = dict(config), "node" in config
        errors = [*_text(config, "name", shared=shared), *_text(config, "address", shared=False)]
        if shared:
            resolved["node"], in_node = resolve_node(config["node"], facts)
            if config["name"] in config["node"]["names"]:
                in_node.append(("names", "the stage itself registers its name, when it starts running"))
            errors += [(f"node.{field}", rule) for field, rule in in_node]
        if "subprocess" in config:
            script = config["subprocess"]
            resolved["subprocess"] = _resolved_script(script)
            errors += [(f"subprocess.{field}", rule) for field, rule in _script_errors(script, shared=shared)]
        return Validated.of(resolved, errors)

    def state_of(self, host: str, event: Mapping[str, Any]) -> tuple[str, str] | None:
        """Return what the embedded node reports."""
        return SWIM.state_of(host, event)

    def new(self, context: HostContext) -> "Host":
        """Build one instance."""
        from simharness.systems.swim.stage.host import StageHost  # noqa: PLC0415  # `check` must not import the node

        return StageHost(context)


def _text(table: Mapping[str, Any], field: str, *, shared: bool) -> Iterator[tuple[str, str]]:
    """Yield what is wrong with a text, if it is there. One that is `shared` with the cluster must fit into a message of a node."""
    value = table.get(field)
    if value == "":
        yield field, "must be a non-empty string"
    elif value is not None and shared and not fits(value):
        yield field, f"a name that a node carries has at most {MAX_TEXT_BYTES} bytes as JSON text"


def _script_errors(script: Mapping[str, Any], *, shared: bool) -> Iterator[tuple[str, str]]:
    if script["never_ready"] and "ready_after_ns" in script:
        yield "ready_after_ns", "contradicts never_ready"
    if "exit_after_ns" not in script:
        for field in ("exit_code", "exit_signal", "exit_reason"):
            if field in script:
                yield field, "needs exit_after_ns: a worker that stays has no end"
    elif "exit_signal" in script and "exit_code" in script:
        yield "exit_signal", "a process ends by exit_code or by exit_signal, not by both"
    yield from _text(script, "exit_reason", shared=False)
    yield from _text(script, "ready_name", shared=shared)


def _resolved_script(script: Mapping[str, Any]) -> dict[str, Any]:
    resolved: dict[str, Any] = (
        {"never_ready": True} if script["never_ready"] else {"ready_after_ns": script.get("ready_after_ns", 0)}
    )
    if "exit_after_ns" in script:
        field, word = ("exit_signal", "signal") if "exit_signal" in script else ("exit_code", "exit code")
        number = script.get(field, 0)
        reason = script.get("exit_reason", f"{word} {number}")
        resolved |= {"exit_after_ns": script["exit_after_ns"], field: number, "exit_reason": reason}
    if "ready_name" in script:
        resolved["ready_name"] = script["ready_name"]
    return resolved


KIND: Final = StageKind()
