"""Derive what a correct membership protocol must do from the faults of a run.

A member's *view* is the state that it holds for each other member. The cluster is *settled* once no
fault has been active for one settle time, and all views must then be right. An *episode* lasts from
a fault in a settled cluster until the cluster is settled again. The start of the run is an episode too,
in which the cluster forms.

In general nothing is claimed during an episode, because overlapping faults can mislead any failure
detector. Each episode but the first has exceptions. They depend on a *prefix*, which consists of its first faults:

| prefix | claim |
|---|---|
| `PeerKill`, `Restart`, `ProcessExit`, or `PeerResurrect` without state | the other members stay Alive |
| only `PeerKill` | the survivors declare the victims Dead by a deadline, and do not take it back |
| one member is killed and stays down, then any faults that end | the others are Alive one settle time after the last |
| the cut of one link | all members stay Alive, thanks to indirect probes |
| a partition into two sides | the members of each side stay Alive |
| cuts, losses and pauses that end within the tolerated outage | no member is declared Dead |

The deadline is the time of the last kill, plus one settle time for each kill.
A claim ends at the first fault after its prefix. Three settings weaken the claims. On lossy links,
"Alive" becomes "not Dead". `Member.suspects_first` does the same for the cut of one link. With
`Member.dead_is_final`, the first episode that is not a tolerated outage is the last one with claims,
and no recovery from it is claimed. Until that episode, no member's process may exit by itself.

The assertions are derived again whenever a rule adds a fault or the shrinker changes one, so they
must hold for correct code in every scenario that the shrinker tries. A claim must follow from the faults
before its end, because a run is checked while faults are still being added.

To add a claim, write a method that chooses a prefix and ends its window at `claim_end_ns`. Call it in
`assertions`: after the test of `dead_is_final` if a Dead member must be taken back, and otherwise before it.
Note that `over_ns()` of a fault that lasts until its repair is the time of its start.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from operator import attrgetter
from typing import Final, NamedTuple

from simharness import Scenario, fault
from simharness.extension import Assertion, Facts
from simharness.simulator.scenario.fault_ends import ends, leaves_fault_active
from simharness.simulator.scenario.faults.network import Cut
from simharness.systems.swim.assertions import AllAliveAt, AllAliveThroughout, PeerDetectedDeadWithin
from simharness.systems.swim.assertions.alive import NoneDeadThroughout
from simharness.systems.swim.assertions.cluster import Cluster
from simharness.systems.swim.assertions.exits import NoMemberExits
from simharness.systems.swim.assertions.revival import PeerStaysDead
from simharness.systems.swim.membership.member import Member

_OUTAGES: Final = (Cut, fault.Heal, fault.LossBurst, fault.PeerPause)


class _Episode(NamedTuple):
    faults: Sequence[fault.Mutation]
    """Its faults and repairs, in chronological order."""
    settled_ns: int | None
    """When the cluster is settled again, which may be after the run. None if a fault never ends."""
    end_ns: int
    """The last instant before the next episode, or the end of the run."""

    def longest_prefix(self, is_wanted: Callable[[fault.Mutation], bool]) -> Sequence[fault.Mutation]:
        """Return the faults before the first one that is not wanted."""
        return list(takewhile(is_wanted, self.faults))

    def claim_end_ns(self, prefix: Sequence[fault.Mutation]) -> int:
        """Return the last instant before the fault that follows `prefix`, or else the last instant of the episode."""
        if len(prefix) < len(self.faults):
            return self.faults[len(prefix)].at_ns - 1
        return self.end_ns if self.settled_ns is None else min(self.settled_ns, self.end_ns)


def is_lossy(scenario: Scenario) -> bool:
    """Return whether the links lose messages without any fault, so that a healthy member may be Suspect."""
    link = scenario.default_link
    return bool(link.loss_prob_ppm or link.dial_failure_prob_ppm)


class Expectations:
    """The claims about the views in one run."""

    def __init__(self, member: Member, facts: Facts) -> None:
        self._member = member
        self._facts = facts
        self._peers = facts.peers(None)
        self._is_lossy = is_lossy(facts.scenario)

    def assertions(self) -> Iterator[Assertion]:
        """Yield the assertions of all episodes, in chronological order."""
        start, *episodes = self._episodes()
        if self._member.dead_is_final and start.faults:
            return  # members may rightly be Dead from the start
        if start.settled_ns is not None and start.settled_ns <= start.end_ns and not self._is_lossy:
            yield AllAliveAt(at_ns=start.settled_ns, peers=self._peers)
        yield from self._after_settling(start)

        no_exits_until_ns = self._facts.end_ns
        for episode in episodes:
            yield from self._during_crashes(episode)
            for kills in _prefixes(episode.longest_prefix(_is_kill)):
                yield from self._deaths_are_detected(kills, episode.claim_end_ns(kills))
            yield from self._during_cut(episode)
            yield from self._during_short_outage(episode)
            if self._member.dead_is_final and not self._is_tolerated(episode):
                # Members may rightly stay Dead from now on, and may exit when they learn that.
                no_exits_until_ns = episode.claim_end_ns(episode.longest_prefix(_is_kill))
                break
            yield from self._after_settling(episode)
            yield from self._with_one_member_down(episode)
        if Cluster(self._facts.scenario).reporters:
            yield NoMemberExits(window_end_ns=no_exits_until_ns)

    def _episodes(self) -> Iterator[_Episode]:
        """Split the faults into episodes. The first is the start of the run, and normally has no faults."""
        # We assume that a user's commands do not change the membership. A command to leave would break the claims.
        mutations = [mutation for mutation in self._facts.mutations if not mutation.is_command]
        faults: list[fault.Mutation] = []
        settled_ns = self._member.settle_ns
        for mutation in sorted(mutations, key=attrgetter("at_ns")):
            if mutation.at_ns >= settled_ns and not leaves_fault_active(faults, self._facts.scenario):
                yield _Episode(faults, settled_ns, mutation.at_ns - 1)
                faults = []
            faults.append(mutation)
            settled_ns = max(settled_ns, mutation.over_ns() + self._member.settle_ns)
        never_settles = leaves_fault_active(faults, self._facts.scenario)
        yield _Episode(faults, None if never_settles else settled_ns, self._facts.end_ns)

    def _after_settling(self, episode: _Episode) -> Iterator[Assertion]:
        if episode.settled_ns is not None:
            yield from self._stay_alive(self._peers, episode.settled_ns, episode.end_ns)

    def _with_one_member_down(self, episode: _Episode) -> Iterator[Assertion]:
        """Claim that the others recover from further faults although one member stays down.

        With more members down, a restarted member might have no seed left to join.
        """
        kill = episode.faults[0]
        if not _is_kill(kill):
            return
        scenario = self._facts.scenario
        until_restart = episode.longest_prefix(lambda mutation: not ends(mutation, kill, scenario))
        for prefix in _prefixes(until_restart):
            later = prefix[1:]
            if later and not leaves_fault_active(later, scenario):
                settled_ns = max(mutation.over_ns() for mutation in later) + self._member.settle_ns
                yield from self._stay_alive(self._unaffected_by([kill]), settled_ns, episode.claim_end_ns(prefix))

    def _during_crashes(self, episode: _Episode) -> Iterator[Assertion]:
        for crashes in _prefixes(episode.longest_prefix(_is_crash_or_restart)):
            yield from self._stay_alive(self._unaffected_by(crashes), crashes[-1].at_ns, episode.claim_end_ns(crashes))

    def _deaths_are_detected(self, kills: Sequence[fault.Mutation], until_ns: int) -> Iterator[Assertion]:
        """Claim strong completeness (SWIM paper, section 2): every survivor detects every kill."""
        survivors = self._unaffected_by(kills)
        # One settle time for each death: with Lifeguard, a member whose probes keep failing slows down.
        deadline_ns = kills[-1].at_ns + len(kills) * self._member.settle_ns
        if not survivors or deadline_ns > until_ns:
            return
        for kill in kills:
            (peer,) = kill.peers_hit()
            yield PeerDetectedDeadWithin(peer=peer, after_ns=kill.at_ns, within_ns=deadline_ns - kill.at_ns)
            yield PeerStaysDead(
                peer=peer,
                observers=survivors,
                window_start_ns=deadline_ns,
                window_end_ns=until_ns,
                # On lossy links, the peer may have refuted a suspicion just before it crashed.
                no_revival_from_ns=None if self._is_lossy else kill.at_ns,
            )

    def _during_cut(self, episode: _Episode) -> Iterator[Assertion]:
        cut = episode.faults[0]
        if not isinstance(cut, Cut):
            return
        until_ns = episode.claim_end_ns([cut])
        if len(cut.peers_a) == len(cut.peers_b) == 1:
            claim = self._none_dead if self._member.suspects_first else self._stay_alive
            yield from claim(self._peers, cut.at_ns, until_ns)
        elif cut.is_two_way and not self._unaffected_by([cut]):
            yield from self._stay_alive(cut.peers_a, cut.at_ns, until_ns)
            yield from self._stay_alive(cut.peers_b, cut.at_ns, until_ns)

    def _during_short_outage(self, episode: _Episode) -> Iterator[Assertion]:
        """Claim accuracy (SWIM paper, section 4.2): a suspicion that is refuted in time does not become a death."""
        start_ns = episode.faults[0].at_ns
        outages = self._short_outages(episode)
        until_ns = episode.claim_end_ns(outages)
        if leaves_fault_active(outages, self._facts.scenario):
            # The cut is not healed in time, so claim only until the tolerated outage ends.
            until_ns = min(until_ns, start_ns + self._member.tolerated_outage_ns)
        yield from self._none_dead(self._peers, start_ns, until_ns)

    def _short_outages(self, episode: _Episode) -> Sequence[fault.Mutation]:
        """Return the prefix of cuts, heals, losses and pauses within the tolerated outage. A cut may lack its heal."""
        limit_ns = episode.faults[0].at_ns + self._member.tolerated_outage_ns
        return episode.longest_prefix(
            lambda mutation: isinstance(mutation, _OUTAGES) and mutation.over_ns() <= limit_ns
        )

    def _is_tolerated(self, episode: _Episode) -> bool:
        return episode.settled_ns is not None and self._short_outages(episode) == episode.faults

    def _unaffected_by(self, faults: Sequence[fault.Mutation]) -> tuple[str, ...]:
        affected = [peer for mutation in faults for peer in mutation.peers_hit()]
        return tuple([peer for peer in self._peers if peer not in affected])

    def _stay_alive(self, peers: tuple[str, ...], start_ns: int, end_ns: int) -> Iterator[Assertion]:
        if self._is_lossy:
            yield from self._none_dead(peers, start_ns, end_ns)
        elif _has_views(peers, start_ns, end_ns):
            yield AllAliveThroughout(peers=peers, window_start_ns=start_ns, window_end_ns=end_ns)

    def _none_dead(self, peers: tuple[str, ...], start_ns: int, end_ns: int) -> Iterator[Assertion]:
        if _has_views(peers, start_ns, end_ns):
            yield NoneDeadThroughout(peers=peers, window_start_ns=start_ns, window_end_ns=end_ns)


def _has_views(peers: tuple[str, ...], start_ns: int, end_ns: int) -> bool:
    """Return whether a claim is about anything: it needs two members and some time."""
    return len(peers) > 1 and start_ns < end_ns


def _prefixes(faults: Sequence[fault.Mutation]) -> list[Sequence[fault.Mutation]]:
    """Return the first fault, the first two faults, and so on."""
    return [faults[:length] for length in range(1, len(faults) + 1)]


def _is_crash_or_restart(mutation: fault.Mutation) -> bool:
    if isinstance(mutation, fault.PeerResurrect):
        # A member that keeps its memory finds that its probes have timed out, and rightly suspects others.
        return not mutation.preserve_state
    return isinstance(mutation, fault.PeerKill | fault.Restart | fault.ProcessExit)


def _is_kill(mutation: fault.Mutation) -> bool:
    return isinstance(mutation, fault.PeerKill)
