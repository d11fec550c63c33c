"""The assertion `views_are_true`, which compares what SWIM nodes believe with the ground truth.

Nodes can agree with each other and still be wrong. This checker therefore derives the truth from
the scenario, the faults and the operator's commands: which peers are members, which service names
they have registered, and whether they have metadata. It then compares the state snapshots of one
instant with that truth.
"""

from typing import Any

from simharness import Scenario
from simharness.extension import (
    Checker,
    EvidenceRef,
    Payload,
    SafetyAssertion,
    SnapshotView,
    Subscription,
    recorded_mutation,
)
from simharness.systems.swim.assertions.events import ADD_SNAPSHOTS, ALIVE, CHECK_WHILE_UP, DEAD, UNKNOWN


class ViewsAreTrue(SafetyAssertion, frozen=True, kw_only=True, tag="views_are_true"):
    """The snapshot of each of `observers` at `at_ns` shows the cluster as it is.

    Every member must be Alive with its latest metadata, and every other peer Dead or unknown. Exactly
    the members' names must resolve, and all observers must resolve a name to the same member, which
    must have registered it. The verdict is Inconclusive if an observer has no snapshot at `at_ns`.
    """

    at_ns: int
    observers: tuple[str, ...] | None = None
    """The peers whose snapshots are checked. The default is all members."""
    members: tuple[str, ...] | None = None
    """The true members at `at_ns`. The default is the peers that are up and have not left the cluster."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _ViewsAreTrueChecker(self, scenario)


class _Process:
    """The truth about one run of a peer's process. A restart without state creates a new `_Process`."""

    def __init__(self, config: Any, start_ns: int) -> None:
        self.names = dict.fromkeys(config["names"])  # Used as an ordered set.
        self.has_metadata = "metadata" in config
        self.leave_ns: int | None = config.get("leave_at_ns")
        if self.leave_ns is not None and self.leave_ns < start_ns:
            # A process that starts after the configured time does not leave again.
            self.leave_ns = None

    def has_left(self, at_ns: int) -> bool:
        return self.leave_ns is not None and self.leave_ns <= at_ns

    def execute(self, command: Payload, at_ns: int) -> None:
        """Apply an operator's command that the real process has completed."""
        match command["call"]:
            case "register":
                self.names[command["argument"]["name"]] = None
            case "unregister":
                self.names.pop(command["argument"]["name"], None)
            case "set_metadata":
                self.has_metadata = True
            case "leave":
                self.leave_ns = at_ns


class _ViewsAreTrueChecker(Checker):
    """Tracks the truth until `at_ns`, collects the snapshots of that instant, and compares them in `on_passed`."""

    def __init__(self, assertion: ViewsAreTrue, scenario: Scenario) -> None:
        super().__init__()
        self._assertion = assertion
        self._configs = {peer.id: peer.kind_config for peer in scenario.peers if peer.kind == "swim"}
        self._processes = {peer: _Process(config, 0) for peer, config in self._configs.items()}
        self._is_up = dict.fromkeys(self._configs, True)
        # The `invoke` event of each command, by operation id.
        self._commands: dict[str, Payload] = {}
        # Each peer's snapshot at `at_ns`, and the reference that cites it. Both have the same keys.
        self._snapshots: dict[str, SnapshotView] = {}
        self._evidence: dict[str, EvidenceRef] = {}
        self.wake(assertion.at_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        return Subscription("Mutation", "", "", self._on_fault), Subscription("Operation", "", "", self._on_operation)

    def _on_fault(self, at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        fault = recorded_mutation(event)
        peer = fault.get("peer", "")
        if peer not in self._configs:
            return
        if fault.get("kind") == "peer_kill":
            self._is_up[peer] = False
        elif fault.get("kind") == "peer_resurrect" and not self._is_up[peer]:
            self._is_up[peer] = True
            if not fault.get("preserve_state"):
                self._processes[peer] = _Process(self._configs[peer], at_ns)

    def _on_operation(self, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Apply a command only once it is answered: a paused peer executes it late, and a dead peer never does."""
        if event["type"] == "invoke":
            self._commands[event["id"]] = event
        elif event["type"] == "ok" and host in self._processes:
            self._processes[host].execute(self._commands[event["id"]], at_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        return tuple(self._configs)

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        if at_ns == self._assertion.at_ns:
            self._snapshots[host] = snapshot
            self._evidence[host] = EvidenceRef(at_ns, host, key)

    def on_passed(self, at_ns: int) -> None:
        members = self._assertion.members or self._true_members(at_ns)
        observers = self._assertion.observers or members
        with_snapshot = [observer for observer in observers if observer in self._snapshots]
        for observer in with_snapshot:
            error = self._find_member_error(observer, members)
            if error is None:
                error = self._find_name_error(observer, members, reference=with_snapshot[0])
            if error is not None:
                self.note = f"{observer} {error}"
                self.violated(self._evidence[observer])
                return

        evidence = [self._evidence[observer] for observer in with_snapshot]
        if observers and len(with_snapshot) == len(observers):
            self.conclude("Pass", *evidence)
        elif observers:
            self.inconclusive("an observer has no state snapshot at `at_ns`", ADD_SNAPSHOTS, *evidence)
        else:
            self.inconclusive("no observer is up", CHECK_WHILE_UP)

    def _true_members(self, at_ns: int) -> tuple[str, ...]:
        return tuple(
            peer for peer, process in self._processes.items() if self._is_up[peer] and not process.has_left(at_ns)
        )

    def _find_member_error(self, observer: str, members: tuple[str, ...]) -> str | None:
        """Describe the first wrong peer state or metadata version in the observer's snapshot, if any."""
        view = self._snapshots[observer]
        versions = {entry["peer"]: entry.get("metadata_version_seen", 0) for entry in view.body.get("peers", ())}
        for peer in self._configs:
            if peer == observer:
                continue
            state = view.state(peer)
            if peer not in members:
                if state not in (DEAD, UNKNOWN):
                    return f"holds {peer} {state}, which is no member"
            elif state != ALIVE:
                return f"holds {peer} {state}, which is a member"
            elif peer in self._snapshots:
                latest = self._snapshots[peer].body["metadata_local_version"]
                failed_to_publish = self._processes[peer].has_metadata and not latest
                if versions[peer] != latest or failed_to_publish:
                    return f"has version {versions[peer]} of the metadata of {peer}, which itself has {latest}"
        return None

    def _find_name_error(self, observer: str, members: tuple[str, ...], reference: str) -> str | None:
        """Describe the first wrong entry in the observer's name registry, if any.

        When several members register a name, any of them may own it, but the observer must agree
        with the `reference` observer.
        """
        owners = self._snapshots[observer].body.get("name_registry", {})
        reference_owners = self._snapshots[reference].body.get("name_registry", {})
        registrations = [(name, peer) for peer in members for name in self._processes[peer].names]
        for name, peer in registrations:
            if name not in owners:
                return f"does not resolve the name {name}, which {peer} has registered"
        for name, owner in owners.items():
            if (name, owner) not in registrations:
                return f"resolves the name {name} to {owner}, which is no member with that name"
            if reference_owners.get(name) != owner:
                return f"resolves the name {name} to {owner}, and {reference} to {reference_owners.get(name)}"
        return None
