"""The registry of host kinds: a table of names, whose modules are imported on first use (§6.3).

A kind of another project has the name `module:attribute`. An installed distribution may give it a short name, under the entry-point
group `simharness.kinds`.
"""

from functools import cached_property
from typing import Final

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
ASSERTIONS: Final = {
    "all_alive_at": "simharness.assertions.catalog.alive:AllAliveAtChecker",
    "all_alive_throughout": "simharness.assertions.catalog.alive:AllAliveThroughoutChecker",
    "convergence_after": "simharness.assertions.catalog.convergence:ConvergenceAfterChecker",
    "dead_peer_resurrects_within": "simharness.assertions.catalog.resurrection:DeadPeerResurrectsWithinChecker",
    "event_count": "simharness.assertions.catalog.counts:EventCountChecker",
    "event_rate": "simharness.assertions.catalog.counts:EventRateChecker",
    "message_size_bounded": "simharness.assertions.catalog.bounds:MessageSizeBoundedChecker",
    "name_resolves_within": "simharness.assertions.catalog.stages:NameResolvesWithinChecker",
    "no_dead_when_probes_ok": "simharness.assertions.catalog.probes:NoDeadWhenProbesOkChecker",
    "no_flap_while_probes_ok": "simharness.assertions.catalog.probes:NoFlapWhileProbesOkChecker",
    "peer_detected_dead_within": "simharness.assertions.catalog.convergence:PeerDetectedDeadWithinChecker",
    "relay_queue_depth_bounded": "simharness.assertions.catalog.bounds:RelayQueueDepthBoundedChecker",
    "self_incarnation_bounded": "simharness.assertions.catalog.bounds:SelfIncarnationBoundedChecker",
    "worker_alive_throughout": "simharness.assertions.catalog.stages:WorkerAliveThroughoutChecker",
    "supervisor_invariants_hold": "simharness.systems.supervisor.checks:SupervisorInvariantsHoldChecker",
    "supervisor_settles_within": "simharness.systems.supervisor.checks:SupervisorSettlesWithinChecker",
    "train_progress": "simharness.systems.training.checks.step_order:TrainProgressChecker",
    "train_provenance": "simharness.systems.training.checks.provenance:TrainProvenanceChecker",
    "train_replicas_identical": "simharness.systems.training.checks.replicas:TrainReplicasIdenticalChecker",
    "train_sample_accounting": "simharness.systems.training.checks.samples:TrainSampleAccountingChecker",
    "train_step_order": "simharness.systems.training.checks.step_order:TrainStepOrderChecker",
    "train_update_matches_reference": "simharness.systems.training.checks.update:TrainUpdateMatchesReferenceChecker",
    "train_weights": "simharness.systems.training.checks.samples:TrainWeightsChecker",
}
"""The checker of each kind of assertion."""
PLANTED_BUGS: Final = {
    "raft": "simharness.systems.raft.planted_bugs:BUGS",
    "supervisor": "simharness.systems.supervisor.planted_bugs:BUGS",
    "swim": "simharness.systems.swim.planted_bugs:BUGS",
    "training": "simharness.systems.training.planted_bugs:BUGS",
}
"""System to its planted bugs, see `simharness.properties.planted_bugs` (ruling K1)."""
GROUP: Final = "simharness.kinds"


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
