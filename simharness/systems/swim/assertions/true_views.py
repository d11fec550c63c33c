"""Compares the snapshots of nodes with the truth: who runs, and which names and metadata these peers have published."""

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
from simharness.systems.swim.assertions.cluster import ALIVE, DEAD


class ViewsAreTrue(SafetyAssertion, frozen=True, kw_only=True, tag="views_are_true"):
    """The snapshot of each of `observers` at `at_ns` shows the cluster as it is.

    Each peer of `members` is Alive, and its latest metadata is known. Each other peer is Dead or unknown. Exactly the names of the
    members resolve, each to a member that has registered it, and to the same one everywhere. Inconclusive without these snapshots.
    """

    at_ns: int
    observers: tuple[str, ...] | None = None
    """None for all members."""
    members: tuple[str, ...] | None = None
    """None for the peers that run, and whose process has not left."""

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _Checker(self, scenario)


class _Process:
    """The data that a process has published through its settings and commands."""

    def __init__(self, config: Any, start_ns: int) -> None:
        self.names = dict.fromkeys(config["names"])
        self.has_metadata = "metadata" in config
        leave_ns = config.get("leave_at_ns")
        self.leave_ns = leave_ns if leave_ns is not None and leave_ns >= start_ns else None

    def execute(self, command: Payload, at_ns: int) -> None:
        match command["call"]:
            case "register":
                self.names[command["argument"]["name"]] = None
            case "unregister":
                self.names.pop(command["argument"]["name"], None)
            case "set_metadata":
                self.has_metadata = True
            case "leave":
                self.leave_ns = at_ns


class _Checker(Checker):
    def __init__(self, assertion: ViewsAreTrue, scenario: Scenario) -> None:
        super().__init__()
        self._assertion = assertion
        self._configs = {peer.id: peer.kind_config for peer in scenario.peers if peer.kind == "swim"}
        self._processes = {peer: _Process(config, 0) for peer, config in self._configs.items()}
        self._is_up = dict.fromkeys(self._configs, True)
        self._commands: dict[str, Payload] = {}
        self._shown: dict[str, tuple[SnapshotView, EvidenceRef]] = {}
        self.wake(assertion.at_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        return Subscription("Mutation", "", "", self._on_fault), Subscription("Operation", "", "", self._on_operation)

    def _on_fault(self, at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        fault = recorded_mutation(event)
        if fault.get("kind") in ("peer_kill", "peer_resurrect") and (peer := fault["peer"]) in self._configs:
            is_up = fault["kind"] == "peer_resurrect"
            if is_up and not self._is_up[peer] and not fault.get("preserve_state"):
                self._processes[peer] = _Process(self._configs[peer], at_ns)
            self._is_up[peer] = is_up

    def _on_operation(self, at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Count a command when it is answered: a paused peer executes it late, and one that is down loses it."""
        if event["type"] == "invoke":
            self._commands[event["id"]] = event
        elif event["type"] == "ok" and host in self._processes:
            self._processes[host].execute(self._commands[event["id"]], at_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        return tuple(self._configs)

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        if at_ns == self._assertion.at_ns:
            self._shown[host] = shown, EvidenceRef(at_ns, host, key)

    def on_passed(self, at_ns: int) -> None:
        members = self._assertion.members or tuple(
            peer
            for peer, process in self._processes.items()
            if self._is_up[peer] and (process.leave_ns is None or process.leave_ns > at_ns)
        )
        observers = self._assertion.observers or members
        shown = [peer for peer in observers if peer in self._shown]
        for host in shown:
            error = self._wrong_member(host, members) or self._wrong_name(host, members, shown[0])
            if error:
                self.note = f"{host} {error}"
                self.violated(self._shown[host][1])
                return
        is_complete = shown and len(shown) == len(observers)
        self.conclude("Pass" if is_complete else "Inconclusive", *[self._shown[host][1] for host in shown])

    def _wrong_member(self, host: str, members: tuple[str, ...]) -> str | None:
        view = self._shown[host][0]
        versions = {entry["peer"]: entry.get("metadata_version_seen", 0) for entry in view.body.get("peers", ())}
        for peer in (peer for peer in self._configs if peer != host):
            if view.state(peer) not in ((ALIVE,) if peer in members else (DEAD, view.UNKNOWN)):
                return f"holds {peer} {view.state(peer)}, which is {'a' if peer in members else 'no'} member"
            if peer in members and peer in self._shown:
                latest = self._shown[peer][0].body["metadata_local_version"]
                if versions[peer] != latest or (self._processes[peer].has_metadata and not latest):
                    return f"has version {versions[peer]} of the metadata of {peer}, which itself has {latest}"
        return None

    def _wrong_name(self, host: str, members: tuple[str, ...], first: str) -> str | None:
        owners, expected = (self._shown[peer][0].body.get("name_registry", {}) for peer in (host, first))
        claims = [(name, peer) for peer in members for name in self._processes[peer].names]
        for name, peer in claims:
            if name not in owners:
                return f"does not resolve the name {name}, which {peer} has registered"
        for name, owner in owners.items():
            if (name, owner) not in claims:
                return f"resolves the name {name} to {owner}, which is no member with that name"
            if expected.get(name) != owner:
                return f"resolves the name {name} to {owner}, and {first} to {expected.get(name)}"
        return None
