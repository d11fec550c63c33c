"""The registry of host kinds: a table of names, whose modules are imported on first use (§6.3).

A kind of another project has the name `module:attribute`. An installed distribution may give it a short name, under the entry-point
group `simharness.kinds`.
"""

from functools import cached_property
from importlib import import_module
from typing import Final

from simharness.contracts.assertions import Assertion
from simharness.contracts.host import Kind, why_no_kind
from simharness.core.code_reference import load_reference
from simharness.core.errors import InputError

BUILT_IN: Final = {
    "echo": "simharness.systems.echo.kind:KIND",
    "parity_stub": "simharness.systems.parity_stub.kind:KIND",
    "program": "simharness.programs.kind:KIND",
    "raft": "simharness.systems.raft.kind:KIND_SERVER",
    "raft_client": "simharness.systems.raft.kind:KIND_CLIENT",
    "stage": "simharness.systems.swim.stage.kind:KIND",
    "supervisor": "simharness.systems.supervisor.host:KIND",
    "swim": "simharness.systems.swim.kind:KIND",
    "train_hub": "simharness.systems.training.kind:KIND_HUB",
    "train_worker": "simharness.systems.training.kind:KIND_WORKER",
}
GENERIC_ASSERTIONS: Final = {
    "message_size_bounded": "simharness.assertions.bounds:MessageSizeBounded",
    "event_count": "simharness.assertions.counts:EventCount",
    "event_rate": "simharness.assertions.counts:EventRate",
    "relay_queue_depth_bounded": "simharness.assertions.bounds:RelayQueueDepthBounded",
}
SWIM_ASSERTIONS: Final = {
    "all_alive_at": "simharness.systems.swim.assertions:AllAliveAt",
    "all_alive_throughout": "simharness.systems.swim.assertions:AllAliveThroughout",
    "convergence_after": "simharness.systems.swim.assertions:ConvergenceAfter",
    "dead_peer_resurrects_within": "simharness.systems.swim.assertions:DeadPeerResurrectsWithin",
    "name_resolves_within": "simharness.systems.swim.assertions:NameResolvesWithin",
    "no_dead_when_probes_ok": "simharness.systems.swim.assertions:NoDeadWhenProbesOk",
    "no_flap_while_probes_ok": "simharness.systems.swim.assertions:NoFlapWhileProbesOk",
    "peer_detected_dead_within": "simharness.systems.swim.assertions:PeerDetectedDeadWithin",
    "self_incarnation_bounded": "simharness.systems.swim.assertions:SelfIncarnationBounded",
    "worker_alive_throughout": "simharness.systems.swim.assertions:WorkerAliveThroughout",
}
TRAINING_ASSERTIONS: Final = {
    "train_update_matches_reference": "simharness.systems.training.assertions:TrainUpdateMatchesReference",
    "train_replicas_identical": "simharness.systems.training.assertions:TrainReplicasIdentical",
    "train_sample_accounting": "simharness.systems.training.assertions:TrainSampleAccounting",
    "train_step_order": "simharness.systems.training.assertions:TrainStepOrder",
    "train_weights": "simharness.systems.training.assertions:TrainWeights",
    "train_provenance": "simharness.systems.training.assertions:TrainProvenance",
    "train_progress": "simharness.systems.training.assertions:TrainProgress",
}
SUPERVISOR_ASSERTIONS: Final = {
    "supervisor_invariants_hold": "simharness.systems.supervisor.checks:SupervisorInvariantsHold",
    "supervisor_settles_within": "simharness.systems.supervisor.checks:SupervisorSettlesWithin",
}
PLANTED_BUGS: Final = {
    "raft": "simharness.systems.raft.planted_bugs:BUGS",
    "supervisor": "simharness.systems.supervisor.planted_bugs:BUGS",
    "swim": "simharness.systems.swim.planted_bugs:BUGS",
    "training": "simharness.systems.training.planted_bugs:BUGS",
}
"""System to its planted bugs, see `simharness.properties.planted_bugs` (ruling K1)."""
GROUP: Final = "simharness.kinds"

_NAMED_CHECK: Final = "simharness.assertions.named_check:NamedCheck"


def assertion_table() -> dict[str, str]:
    """Return the `module:Class` of every registered assertion, by its name in scenario files."""
    return GENERIC_ASSERTIONS | SWIM_ASSERTIONS | TRAINING_ASSERTIONS | SUPERVISOR_ASSERTIONS


def assertion_class(name: str) -> type[Assertion] | None:
    """Return the class of the assertion called `name`, or None if nothing registers it. Its module is imported on first use.

    A reference to a user's code, `module:name`, gives `NamedCheck`. That code is not imported here.

    Raises:
        InputError: If the registered class cannot be imported, or is not an assertion of that name.
    """
    target = _NAMED_CHECK if ":" in name else GENERIC_ASSERTIONS.get(name) or assertion_table().get(name)
    if target is None:
        return None
    module, _, attribute = target.partition(":")
    try:
        # Not `load_reference`: it searches the working directory first, and that may be a stranger's bundle.
        loaded = getattr(import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise InputError(file=target, field=f"assertion {name}", rule=f"{target} cannot be loaded: {error}") from error
    if not (
        isinstance(loaded, type) and issubclass(loaded, Assertion) and loaded.__struct_config__.tag in (name, None)
    ):
        rule = f'{target} must be a subclass of simharness.Assertion with tag="{name}"'
        raise InputError(file=target, field=f"assertion {name}", rule=rule)
    return loaded


class Kinds:
    """Finds kinds by name: first those registered at run time, then built-in, then installed ones."""

    def __init__(self) -> None:
        self._found: dict[str, Kind] = {}

    def register(self, kind: Kind) -> None:
        """Add a kind for this process only, such as one from a test module."""
        assert kind.kind_tag, "a kind has a non-empty tag"
        assert kind.kind_tag not in BUILT_IN, f"{kind.kind_tag!r} is a built-in kind"
        self._found[kind.kind_tag] = kind

    def get(self, name: str) -> Kind | None:
        """Return the kind called `name`, or None if nothing registers it.

        Raises:
            InputError: If the registered object cannot be imported, or is not a host kind.
        """
        kind = self._found.get(name)
        if kind is None:
            target = name if ":" in name else BUILT_IN.get(name) or self._installed.get(name)
            if target is None:
                return None
            kind = self._found[name] = _loaded(name, target)
        return kind

    @cached_property
    def _installed(self) -> dict[str, str]:
        """The names that other distributions register. Built-in names cannot be replaced."""
        from importlib.metadata import entry_points  # noqa: PLC0415  # slow to import, and needed only for third-party kinds

        return {point.name: point.value for point in entry_points(group=GROUP) if point.name not in BUILT_IN}

    def names(self) -> tuple[str, ...]:
        """Return every known name, sorted."""
        return tuple(sorted({*BUILT_IN, *self._found, *self._installed}))


def _loaded(name: str, target: str) -> Kind:
    """Import a kind and check its members. Any exception in its code becomes a structured error."""
    kind: Kind = load_reference(target, field=f"host kind {name}")
    # A built-in kind imports its codec on first use, which `simharness check` must not cause.
    why = None if name in BUILT_IN else why_no_kind(kind)
    if why is not None:
        raise InputError(file=target, field=f"host kind {name}", rule=f"is no host kind: {why}")
    return kind
