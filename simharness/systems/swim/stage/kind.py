"""The host kind `stage`, with the validation of its `kind_config` (§6A, §8.2). It imports no host, so that `check` stays fast."""

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from simharness.contracts.host import Complaint, HostContext, Kind, PeerFacts, Validated
from simharness.contracts.mutations import AIMED_KINDS
from simharness.core.units import U63_MAX
from simharness.scenario.kind_config import ConfigReader
from simharness.systems.swim.config import MAX_TEXT_BYTES, json_text_bytes, resolve
from simharness.systems.swim.kind import EVENT_KINDS
from simharness.systems.swim.kind import KIND as SWIM

if TYPE_CHECKING:
    from simharness.contracts.host import Codec, Host

_MAX_CODE: Final = 255
_MAX_SIGNAL: Final = 64
_WORKER_FIELDS: Final = (
    *("ready_after_ns", "never_ready", "exit_after_ns"),
    *("exit_code", "exit_signal", "exit_reason", "ready_name"),
)


class StageKind(Kind):
    """`kind_config`: `name`, `address`, and two optional tables.

    `node` is a SWIM table (ruling S2). `subprocess` is the script of the worker process. Its fields are:
    - `ready_after_ns` (default 0), or `never_ready`.
    - `exit_after_ns`. Without it, the worker does not exit by itself.
    - `exit_code` (default 0) or `exit_signal`, and `exit_reason`.
    - `ready_name`: a further name that is published when the worker is ready.

    Times count from the start of the stage. Without `subprocess`, there is no worker process, and only the mutation `worker_exit`
    ends the stage. `initial_state` is "cold".
    """

    kind_tag = "stage"
    initial_state = "cold"
    uses_wall_clock = True
    accepts = AIMED_KINDS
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
        """Check and resolve a `kind_config`."""
        reader = ConfigReader(config, known=("name", "address", "node", "subprocess"))
        if facts.initial_state != "cold":
            reader.complaints.append(Complaint("initial_state", 'a stage starts "cold"'))
        shared = "node" in config
        resolved: dict[str, Any] = {
            "name": _text(reader, config, "name", shared=shared),
            "address": _text(reader, config, "address", shared=False),
        }
        if shared:
            resolved["node"] = _node(reader, config, facts)
        if "subprocess" in config:
            resolved["subprocess"] = _subprocess(reader, config["subprocess"], shared=shared)
        return Validated(resolved, tuple(reader.complaints))

    def state_of(self, host: str, event: Mapping[str, Any]) -> tuple[str, str] | None:
        """Return what the embedded node reports."""
        return SWIM.state_of(host, event)

    def new(self, context: HostContext) -> "Host":
        """Build one instance."""
        from simharness.systems.swim.stage.host import StageHost  # noqa: PLC0415  # `check` must not import the node

        return StageHost(context)


def _text(reader: ConfigReader, table: Mapping[str, Any], field: str, *, shared: bool) -> str:
    """Read a required text. A text that is `shared` with the cluster must fit into a message of a node."""
    value = table.get(field)
    if not isinstance(value, str) or not value:
        reader.complain(field, "must be a non-empty string")
        return ""
    if shared and json_text_bytes(value) > MAX_TEXT_BYTES:
        reader.complain(field, f"a name that a node carries has at most {MAX_TEXT_BYTES} bytes as JSON text")
    return value


def _node(reader: ConfigReader, config: Mapping[str, Any], facts: PeerFacts) -> dict[str, Any]:
    """Read the table of the embedded node. With seeds it joins through them; without, it knows every member (ruling S2)."""
    table = config["node"]
    if not isinstance(table, Mapping):
        reader.complain("node", "must be a table: the configuration of a swim peer")
        return {}
    resolved, found = resolve(
        table,
        tick_period_ns=facts.tick_period_ns,
        peer_ids=facts.peer_ids,
        initial_state="joining" if table.get("seeds") else "alive",
        own_id=facts.id,
    )
    for field, rule in found:
        reader.complain(f"node.{field}", rule)
    names = resolved["names"] if resolved is not None else []
    if isinstance(names, list) and config.get("name") in names:
        reader.complain("node.names", "the stage itself registers its name, when it starts running")
    return resolved or {}


def _subprocess(reader: ConfigReader, table: Any, *, shared: bool) -> dict[str, Any]:
    """Read the table of the worker process. Without `exit_after_ns`, the worker does not exit by itself."""
    if not isinstance(table, Mapping):
        reader.complain("subprocess", f"must be a table with {', '.join(_WORKER_FIELDS)}")
        return {}
    worker = ConfigReader(table, known=_WORKER_FIELDS)
    resolved: dict[str, Any] = {}
    if worker.boolean("never_ready", default=False):
        resolved["never_ready"] = True
        if "ready_after_ns" in table:
            worker.complain("ready_after_ns", "contradicts never_ready")
    else:
        resolved["ready_after_ns"] = worker.integer("ready_after_ns", 0, low=0, high=U63_MAX)
    if "exit_after_ns" in table:
        resolved["exit_after_ns"] = worker.integer("exit_after_ns", 0, low=0, high=U63_MAX)
        resolved |= _ending(worker, table)
    else:
        for field in ("exit_code", "exit_signal", "exit_reason"):
            if field in table:
                worker.complain(field, "needs exit_after_ns: a worker that stays has no end")
    if "ready_name" in table:
        resolved["ready_name"] = _text(worker, table, "ready_name", shared=shared)
    reader.complaints += [
        Complaint(complaint.field.replace("kind_config.", "kind_config.subprocess.", 1), complaint.rule)
        for complaint in worker.complaints
    ]
    return resolved


def _ending(worker: ConfigReader, table: Mapping[str, Any]) -> dict[str, Any]:
    """Read how the worker ends: with an exit code (default 0) or by a signal."""
    ending: dict[str, Any] = {}
    if "exit_signal" in table:
        if "exit_code" in table:
            worker.complain("exit_signal", "a process ends by exit_code or by exit_signal, not by both")
        ending["exit_signal"] = worker.integer("exit_signal", 1, low=1, high=_MAX_SIGNAL)
        reason = f"signal {ending['exit_signal']}"
    else:
        ending["exit_code"] = worker.integer("exit_code", 0, low=0, high=_MAX_CODE)
        reason = f"exit code {ending['exit_code']}"
    ending["exit_reason"] = _text(worker, {"exit_reason": reason} | dict(table), "exit_reason", shared=False)
    return ending


KIND: Final = StageKind()
