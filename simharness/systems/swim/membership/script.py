"""Draw the faults of the membership properties.

An *outage* is a fault of one member together with its repair. In each tuple of choices, the first
value is the one that the first example takes, and that a failure shrinks towards.
"""

from collections.abc import Callable, Sequence
from itertools import permutations
from typing import Final

from hypothesis import strategies as st

import simharness as sim
from simharness import fault
from simharness.scenario import LinkRef
from simharness.systems.swim.membership.member import Member

_MAX_REPEATS: Final = 3
"""Outages are repeated, because a member keeps state from earlier ones: timers, tombstones and incarnations."""
_LONG_PERCENTS: Final = (100, 50, 30, 20, 10, 1)
"""Outage lengths, relative to the settle time. The first is long enough for a member to be declared Dead."""


class Script:
    """Builds the list of faults of one scenario.

    It begins in a settled cluster. Each method adds its faults at `now_ns`. A method that takes
    members out and brings them back moves `now_ns` to their return.
    """

    def __init__(self, draw: st.DrawFn, member: Member, cluster: sim.Scenario) -> None:
        self.draw = draw
        self.member = member
        self.peers = tuple([peer.id for peer in cluster.peers])
        self._cluster = cluster
        self.faults: list[fault.Mutation] = []
        self.now_ns = member.settle_ns

    def pick_peer(self) -> str:
        """Draw a member."""
        return self.draw(st.sampled_from(self.peers))

    def others(self, peers: Sequence[str]) -> tuple[str, ...]:
        """Return all members except `peers`."""
        return tuple([peer for peer in self.peers if peer not in peers])

    def pick_length_ns(self, percents: Sequence[int], whole_ns: int) -> int:
        """Draw one of these percentages of `whole_ns`."""
        return whole_ns * self.draw(st.sampled_from(percents)) // 100

    def pick_long_outage_ns(self) -> int:
        """Draw the length of an outage that may last as long as the settle time."""
        return self.pick_length_ns(_LONG_PERCENTS, self.member.settle_ns)

    def repeat(self, add_outage: Callable[[], None]) -> None:
        """Add one or more outages, and let the cluster settle after each."""
        for _ in range(self.draw(sim.ints(1, _MAX_REPEATS))):
            self.wait_briefly()
            add_outage()
            self.settle()

    def wait_briefly(self) -> None:
        """Let up to a quarter of the settle time pass, which moves the next fault relative to the members' timers."""
        self.now_ns += self.draw(sim.ints(1, self.member.settle_ms // 4)) * sim.NS_PER_MS

    def settle(self) -> None:
        """Let one settle time pass."""
        self.now_ns += self.member.settle_ns

    def crash(self, peer: str) -> None:
        """Kill a member."""
        self.faults.append(fault.PeerKill(at_ns=self.now_ns, peer=peer))

    def cut(self, near: Sequence[str], far: Sequence[str]) -> None:
        """Cut the network between two groups: in both directions, outwards or inwards."""
        both_ways = fault.Partition(at_ns=self.now_ns, peers_a=tuple(near), peers_b=tuple(far))
        outwards = fault.OneWayCut(at_ns=self.now_ns, peers_a=tuple(near), peers_b=tuple(far))
        inwards = fault.OneWayCut(at_ns=self.now_ns, peers_a=tuple(far), peers_b=tuple(near))
        cuts: list[fault.Mutation] = [both_ways, both_ways, outwards, inwards]
        self.faults.append(self.draw(st.sampled_from(cuts)))

    def partition(self, minority: Sequence[str], length_ns: int) -> None:
        """Cut some members off from all others, and heal the cut."""
        self.cut(minority, self.others(minority))
        self.now_ns += length_ns
        self.faults.append(fault.Heal(at_ns=self.now_ns))

    def isolate(self, peer: str, length_ns: int) -> None:
        """Cut one member off from all others, and heal the cut."""
        self.partition([peer], length_ns)

    def pause(self, peer: str, length_ns: int) -> None:
        """Freeze a member. Its timers may expire while their acks wait unread, as in Lifeguard's slow member."""
        pause = fault.PeerPause(
            at_ns=self.now_ns,
            peer=peer,
            duration_ns=length_ns,
            last_sender_first=self.draw(st.sampled_from((None, True))),
        )
        self.faults.append(pause)
        self.now_ns += length_ns

    def restart(self, peer: str, length_ns: int) -> None:
        """Kill a member, and start it again with only its disk."""
        self.crash(peer)
        self.now_ns += length_ns
        self.faults.append(fault.PeerResurrect(at_ns=self.now_ns, peer=peer))

    def outage(self, peer: str, length_ns: int, ways: Sequence[Callable[[str, int], None]]) -> None:
        """Take a member out in one of these ways, such as `self.pause`."""
        ways[self.draw(sim.ints(0, len(ways) - 1))](peer, length_ns)

    def degrade_links(self, *, delay_ns: int, loss_ppm: int, length_ns: int) -> None:
        """Make all links slow and lossy for a while. Further faults can overlap, because `now_ns` stays."""
        pairs = [(link.source, link.target) for link in self._cluster.links] or permutations(self.peers, 2)
        links = tuple([LinkRef(source=source, target=target) for source, target in pairs])
        self.faults.append(fault.RelayBuffer(at_ns=self.now_ns, links=links, floor_ns=delay_ns, duration_ns=length_ns))
        self.faults.append(fault.LossBurst(at_ns=self.now_ns, links=links, prob_ppm=loss_ppm, duration_ns=length_ns))
