"""Which peers are up, when one restarted (rulings E8, E25), and which are separated by partitions."""

from typing import Literal

from simharness import Handler, Payload, Subscription, mutation_of
from simharness.systems.swim.assertions.members import Cluster

Change = Literal["killed", "halted", "resumed", "rebuilt"]


class Lives:
    """Follows `peer_kill`, `peer_resurrect`, the halt of a stage, and partitions.

    A second kill changes nothing; neither does the resurrection of a running peer. A stage is always rebuilt, and a stage that
    halted by itself can be rebuilt too. A halted stage still gives snapshots (ruling E12), but they show its state at the halt. It
    therefore does not count as an observer.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._stages = {member.id: member.kind == "stage" for member in cluster.members}
        self._dead: dict[str, bool] = {}
        self._halted: dict[str, bool] = {}
        self._memberships = {member.id: member.membership for member in cluster.members}
        self._partitions: list[Payload] = []

    def subscriptions(self, handler: Handler) -> tuple[Subscription, ...]:
        """Return the subscriptions of `handler`, which must pass each event to `follow`."""
        return Subscription("Mutation", "", "", handler), Subscription("stage_lifecycle", "", "", handler)

    def alive(self, peer: str) -> bool:
        """Tell whether `peer` is up: neither killed nor halted."""
        return peer not in self._dead and peer not in self._halted

    def connected_to(self, peer: str) -> dict[str, bool]:
        """Return `peer` and the live peers that reach it, directly or through other live members of its cluster."""
        reached, waiting = {peer: True}, [peer]
        while waiting:
            one = waiting.pop()
            for other, membership in self._memberships.items():
                if other not in reached and self.alive(other) and not self._separated(one, other):
                    reached[other] = True
                    if membership == self._memberships.get(peer):
                        waiting.append(other)
        return reached

    def _separated(self, one: str, other: str) -> bool:
        return any(
            (one in cut["peers_a"] and other in cut["peers_b"]) or (one in cut["peers_b"] and other in cut["peers_a"])
            for cut in self._partitions
        )

    def follow(self, host: str | None, event: Payload) -> tuple[str, Change] | None:
        """Apply one subscribed event; return which peer it changed, and how."""
        if host is not None and event.get("to") == "Halted":
            self._halted[host] = True
            return host, "halted"
        mutation = mutation_of(event)
        if mutation.get("kind") == "partition":
            self._partitions.append(mutation)
        if mutation.get("kind") == "heal":
            self._partitions.clear()
        peer = str(mutation.get("peer"))
        if mutation.get("kind") == "peer_kill" and peer not in self._dead:
            self._dead[peer] = True
            return peer, "killed"
        if mutation.get("kind") == "peer_resurrect" and (peer in self._dead or peer in self._halted):
            self._dead.pop(peer, None)
            self._halted.pop(peer, None)
            same = mutation.get("preserve_state") is True and not self._stages.get(peer, False)
            return peer, "resumed" if same else "rebuilt"
        return None
