"""Templates for the assertions of a property, such as one for each peer, for each kill, or for the quiet phase.

Each class has the name of the assertion that it creates (§10.1). A template is used twice. During a run it creates assertions with
open windows, so that a failure shows at once. After the run, all open windows end with the run.
"""

from collections.abc import Callable, Iterator
from types import FunctionType
from typing import Final

import msgspec

from simharness.contracts import assertions as made
from simharness.contracts.assertions import Assertion
from simharness.contracts.checks import Finding, with_parameters
from simharness.contracts.mutations import Mutation, PeerKill, PeerResurrect
from simharness.contracts.scenario import Scenario, default_assertions
from simharness.core.units import NS_PER_MS, U63_MAX

FOREVER_NS: Final = U63_MAX
"""The end of open windows during a run."""


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a run from which templates create assertions."""

    scenario: Scenario
    end_ns: int = FOREVER_NS
    quiet_from_ns: int | None = None
    """The start of the quiet phase, when all faults have ended; None if there is none."""
    mutations: tuple[Mutation, ...] = ()

    def peers(self, kind: str | None) -> tuple[str, ...]:
        """Return the peers, or only those of one host kind."""
        return tuple(peer.id for peer in self.scenario.peers if kind in (None, peer.kind))


Binder = Callable[[Facts], Iterator[Assertion]]


class Template(msgspec.Struct, frozen=True):
    """Creates assertions from the facts of a run."""

    bind: Binder

    def __call__(self, facts: Facts) -> Iterator[Assertion]:
        """Yield the assertions."""
        return self.bind(facts)


Declared = Template | Assertion | Callable[..., Finding]
"""The items that a property may declare: templates, assertions as in a scenario, and checks."""


def bound(declared: tuple[Declared, ...], facts: Facts) -> tuple[Assertion, ...]:
    """Return the assertions that the declarations create from these facts, in declared order; then the default ones."""
    found: list[Assertion] = []
    for item in declared:
        if isinstance(item, Template):
            found += item(facts)
        else:
            found.append(with_parameters(item) if isinstance(item, FunctionType) else item)  # type: ignore[arg-type]  # an assertion
    return *found, *default_assertions(facts.scenario.peers, found)


def deadline_ns(assertion: Assertion) -> int:
    """Return the latest time in the assertion, or 0 if it has none. A run must last at least that long (§8.2)."""
    given: dict[str, int | None] = msgspec.structs.asdict(assertion)
    after = given.get("after_ns", given.get("from_ns")) or 0
    named = (given.get("at_ns"), given.get("window_start_ns"), given.get("window_end_ns"))
    return max(after + (given.get("within_ns") or 0), *(instant or 0 for instant in named))


def _window(facts: Facts, from_ms: int, until_ms: int | None) -> tuple[int, int]:
    """Return a window in ns that ends with the run or earlier."""
    end_ns = facts.end_ns if until_ms is None else min(until_ms * NS_PER_MS, facts.end_ns)
    return min(from_ms * NS_PER_MS, end_ns), end_ns


class NoFlapWhileProbesOk:
    """Templates of `no_flap_while_probes_ok`."""

    @staticmethod
    def each_peer(*, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> Template:
        """One for each peer, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = _window(facts, from_ms, until_ms)
            for peer in facts.peers(kind):
                yield made.NoFlapWhileProbesOk(peer=peer, window_start_ns=start, window_end_ns=end)

        return Template(bind)


class NoDeadWhenProbesOk:
    """Templates of `no_dead_when_probes_ok`."""

    @staticmethod
    def each_peer(*, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> Template:
        """One for each peer, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = _window(facts, from_ms, until_ms)
            for peer in facts.peers(kind):
                yield made.NoDeadWhenProbesOk(peer=peer, window_start_ns=start, window_end_ns=end)

        return Template(bind)


class SelfIncarnationBounded:
    """Templates of `self_incarnation_bounded`."""

    @staticmethod
    def each_peer(*, max_value: int, kind: str | None = None) -> Template:
        """One for each peer."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            for peer in facts.peers(kind):
                yield made.SelfIncarnationBounded(peer=peer, max_value=max_value)

        return Template(bind)


class WorkerAliveThroughout:
    """Templates of `worker_alive_throughout`."""

    @staticmethod
    def each_peer(*, kind: str = "stage", from_ms: int = 0, until_ms: int | None = None) -> Template:
        """One for each stage, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = _window(facts, from_ms, until_ms)
            for peer in facts.peers(kind):
                yield made.WorkerAliveThroughout(peer=peer, window_start_ns=start, window_end_ns=end)

        return Template(bind)


class AllAliveThroughout:
    """Templates of `all_alive_throughout`."""

    @staticmethod
    def all_peers(*, kind: str | None = None, from_ms: int = 0, until_ms: int | None = None) -> Template:
        """One over all peers, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = _window(facts, from_ms, until_ms)
            yield made.AllAliveThroughout(peers=facts.peers(kind), window_start_ns=start, window_end_ns=end)

        return Template(bind)


class ConvergenceAfter:
    """Templates of `convergence_after`."""

    @staticmethod
    def in_quiet_phase(*, within_ms: int, kind: str | None = None) -> Template:
        """All peers agree within this time after the start of the quiet phase. None if there is no quiet phase."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            after_ns = facts.quiet_from_ns
            if after_ns is not None:
                within_ns = within_ms * NS_PER_MS
                yield made.ConvergenceAfter(after_ns=after_ns, within_ns=within_ns, peers=facts.peers(kind))

        return Template(bind)


class PeerDetectedDeadWithin:
    """Templates of `peer_detected_dead_within`."""

    @staticmethod
    def each_kill(*, within_ms: int) -> Template:
        """One for each peer that was killed once and never restarted, starting at its kill."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            kills = [mutation for mutation in facts.mutations if isinstance(mutation, PeerKill)]
            back = [mutation.peer for mutation in facts.mutations if isinstance(mutation, PeerResurrect)]
            for kill in kills:
                if kill.peer not in back:
                    within_ns = within_ms * NS_PER_MS
                    yield made.PeerDetectedDeadWithin(peer=kill.peer, after_ns=kill.at_ns, within_ns=within_ns)

        return Template(bind)


class DeadPeerResurrectsWithin:
    """Templates of `dead_peer_resurrects_within`."""

    @staticmethod
    def in_quiet_phase(*, within_ms: int, kind: str | None = None) -> Template:
        """One for each peer, starting with the quiet phase. None if there is no quiet phase."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            after_ns = facts.quiet_from_ns
            for peer in facts.peers(kind) if after_ns is not None else ():
                assert after_ns is not None
                yield made.DeadPeerResurrectsWithin(peer=peer, after_ns=after_ns, within_ns=within_ms * NS_PER_MS)

        return Template(bind)


class RelayQueueDepthBounded:
    """Templates of `relay_queue_depth_bounded`."""

    @staticmethod
    def each_relay(*, max_bytes: int) -> Template:
        """One for each relay, over the whole run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            for relay in facts.scenario.relays:
                yield made.RelayQueueDepthBounded(relay=relay.id, max_bytes=max_bytes)

        return Template(bind)


class NameResolvesWithin:
    """Templates of `name_resolves_within`."""

    @staticmethod
    def everywhere(*, name: str, within_ms: int, from_ms: int = 0, kind: str | None = None) -> Template:
        """Every peer of the kind shows the name in time."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            yield made.NameResolvesWithin(
                name=name,
                observers=facts.peers(kind),
                within_ns=within_ms * NS_PER_MS,
                from_ns=from_ms * NS_PER_MS,
            )

        return Template(bind)
