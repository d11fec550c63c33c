"""Shrinks the failing example of a property to one that the property could have drawn (ruling K11).

Hypothesis' shrinker cannot keep a fault in place when an earlier one is removed, so it needs many more runs than ours. Peers,
settings, links and the numbers of faults come from the property's own strategies, which run again with other choices. So they are
valid for any strategy, however it is written.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import islice, starmap
from operator import attrgetter
from typing import Any, Final

from hypothesis import strategies as st
from msgspec import structs

from simharness.checks.templates import Facts
from simharness.model.assertions import Assertion
from simharness.model.errors import InputError, RefusedError
from simharness.model.execution import Limits
from simharness.model.fault_ends import is_end, over_ns
from simharness.model.kind import KindRegistry
from simharness.model.mutations import (
    DuplicateBurst,
    Mutation,
    PeerKill,
    RelayCapacityChange,
    Restart,
    Stall,
    Triggered,
    kind_of,
    mutation_of,
)
from simharness.model.process import ended_by_signals
from simharness.model.program_events import EXECUTABLE_KIND
from simharness.model.scenario import Scenario, ShrinkLimits, faults_of
from simharness.model.snapshots import using_snapshots
from simharness.model.units import NS_PER_MS
from simharness.properties._hypothesis import Draws, draw_from, encode_choices, shrink_choices
from simharness.properties.declared_assertions import Declared, bound, deadline_ns
from simharness.properties.distinct_failures import is_expected
from simharness.properties.failures import Failure, of_verdicts
from simharness.properties.faults.allowed import Faults
from simharness.properties.faults.kinds import FAULTS
from simharness.properties.faults.state import FaultState
from simharness.properties.judge_run import abort_failure, rerun_and_diff
from simharness.properties.session_options import Session
from simharness.properties.steps.replay import replay
from simharness.properties.steps.rules_hold import RulesHold, reference_to
from simharness.properties.steps.step import CHECK, TEARDOWN, Replayed, Step, without_steps
from simharness.properties.strategies import POOL
from simharness.registry import KINDS
from simharness.run import kinds_of, simulate
from simharness.scenario.emit import emit
from simharness.shrink import passes
from simharness.shrink.origin import Candidate, Choices, Origin, Provenance, fingerprint
from simharness.shrink.shrinker import NOT_CONFIRMED, Progress, Shrinker, Shrunk

_NUMBERS: Final = {
    "duration_ns": "duration_ms",
    "delay_ns": "duration_ms",
    "down_ns": "down_ms",
    "gap_ns": "down_ms",
    "floor_ns": "floor_ms",
    "factor_x100": "factor_x100",
    "prob_ppm": "loss_ppm",
    "drift_ppm": "drift_ppm",
}
"""The fields of faults that may become smaller, each with the strategy of `Faults` that draws it."""
_OWN_NUMBERS: Final[dict[tuple[type, str], str]] = {
    (DuplicateBurst, "prob_ppm"): "duplicate_ppm",
    (Stall, "prob_ppm"): "stall_ppm",
    (Stall, "delay_ns"): "stall_ms",
}
"""The faults that draw such a field with another strategy."""


@dataclass(frozen=True, kw_only=True)
class MachineOrigin(Origin):
    """A strategy of base scenarios, and rules that inject faults. The times of these faults and the quiet phase stay as they are.

    The faults of a base belong together. They change only when the base is drawn again.
    """

    scenarios: st.SearchStrategy[Scenario]
    declared: tuple[Declared, ...]
    choices: Choices
    base: Scenario
    faults: Faults
    """Its `kinds` are those that only the built-in rules have injected. Each of those rules could have been left out."""
    is_whole: bool
    """Whether an example lasts as long as its base says."""
    quiet_from_ns: int | None = None
    durations_ms: tuple[int | None, ...] = ()
    """`max_duration_ms` and `quiet_ms` of the property."""
    fixed_choices: Choices = ()
    """The choices of a base that must not shrink, and so has no `choices`."""
    factory: "partial[Any] | None" = None
    """Builds the machine, to run `steps` again. None if the example has no machine, and so no steps."""
    steps: tuple[Step, ...] = ()
    injected: tuple[Mutation, ...] = ()
    """The mutations that the steps have injected."""
    initial: tuple[str, ...] = ()
    """The names of the rules with `@initialize`. Every example has them."""
    dispatches: int = 0
    replayed: Replayed | None = None
    """The run of the steps, once they have run again."""

    @property
    def rule_steps(self) -> int:
        """How many of the steps call a rule."""
        return sum(step.rule != CHECK for step in self.steps)

    def start(self, scenario: Scenario) -> Scenario:
        """Allow to remove every fault of the rules. Add the rest of the base, if the example has ended at its failure."""
        whole = self._on_base(scenario, self.base, self._of_rules(scenario))
        return structs.replace(whole, shrink=ShrinkLimits(faults=self.faults.kinds))

    def _of_rules(self, scenario: Scenario) -> list[Mutation | Triggered]:
        """Return the faults that are not from the base or from a user's step."""
        injected = list(faults_of(scenario))
        for fault in (*faults_of(self.base), *self.injected):
            if fault in injected:
                injected.remove(fault)
        return injected

    def _on_base(self, scenario: Scenario, base: Scenario, injected: Sequence[Mutation | Triggered]) -> Scenario:
        """Return a base with the faults of rules, and with the snapshots and the assertions of a scenario."""
        mutations = sorted(
            [fault for fault in (*base.mutations, *injected) if not isinstance(fault, Triggered)],
            key=attrgetter("at_ns"),
        )
        triggered = [fault for fault in (*base.triggered, *injected) if isinstance(fault, Triggered)]
        end_ns = base.duration_ns if self.is_whole and self.quiet_from_ns is None else scenario.duration_ns
        end_ns = max([end_ns, *[mutation.at_ns for mutation in mutations]])
        facts = Facts(scenario=base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=tuple(mutations))
        end_ns = max([end_ns, *map(deadline_ns, bound(self.declared, facts))])
        of_rules = [snapshot for snapshot in scenario.snapshots if snapshot not in self.base.snapshots]
        return structs.replace(
            base,
            name=scenario.name,
            duration_ns=end_ns,
            mutations=tuple(mutations),
            triggered=tuple(triggered),
            snapshots=tuple([snapshot for snapshot in (*base.snapshots, *of_rules) if snapshot.at_ns <= end_ns]),
            assertions=scenario.assertions,
            shrink=scenario.shrink,
        )

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that the property has for a scenario."""
        end_ns, mutations = scenario.duration_ns, scenario.mutations
        facts = Facts(scenario=self.base, end_ns=end_ns, quiet_from_ns=self.quiet_from_ns, mutations=mutations)
        result = self.replayed
        if self.factory is not None and result is not None and result.error is not None:
            # The run is cut short there, so other assertions say nothing.
            return (RulesHold.of(reference_to(self.factory), result.steps, result.injected, result.error),)
        return bound(self.declared, facts)

    def completed(self, scenario: Scenario, draws: Draws | None = None) -> Iterator[Candidate]:
        """Yield a scenario with the commands and faults that the steps give in it now. Answers and bundles may have changed."""
        if self.factory is None or not (self.steps or self.injected):
            yield Candidate(scenario, replace(self, replayed=None, dispatches=0))
            return
        try:
            result = replay(
                self.factory, self._on_base(scenario, self.base, self._of_rules(scenario)), self.steps, draws
            )
        except RefusedError:  # a rule names a peer that is gone, for example
            return
        quiet_ns = self.quiet_from_ns
        is_late = quiet_ns is not None and any(step.at_ns < quiet_ns < step.end_ns for step in result.steps)
        if result.is_valid and not is_late:
            origin = replace(
                self, steps=result.steps, injected=result.injected, dispatches=result.dispatches, replayed=result
            )
            claims = scenario.assertions if result.error is None else origin.assertions(scenario)
            yield Candidate(structs.replace(result.scenario, assertions=claims), origin)

    def replayed_in(self, scenario: Scenario) -> Replayed | None:
        """Run the steps in a scenario, for a report. None if there are none, or if they cannot run there."""
        origins: list[Any] = [origin for _, origin in self.completed(scenario)]
        return origins[0].replayed if origins else None

    def with_fewer_steps(self, scenario: Scenario) -> Iterator[Candidate]:
        """Yield the scenario without some successive steps."""
        optional = tuple([index for index, step in enumerate(self.steps) if step.rule not in self.initial])
        for kept in passes.sublists(optional):
            for steps in without_steps(self.steps, set(optional).difference(kept)):
                yield Candidate(scenario, replace(self, steps=steps))
        # The last step may only let time pass until an invariant sees the failure.
        if optional and optional[-1] == len(self.steps) - 1 and self.steps[-1].rule not in (CHECK, TEARDOWN):
            check = Step(self.steps[-1].end_ns, CHECK)
            yield Candidate(scenario, replace(self, steps=(*self.steps[:-1], check)))

    def with_earlier_steps(self, scenario: Scenario) -> Iterator[Candidate]:
        """Yield the scenario with all steps without pauses, or with one step earlier."""
        # `teardown` follows the quiet phase, so it stays.
        movable = [index for index, step in enumerate(self.steps) if step.rule != TEARDOWN]
        moves = [dict.fromkeys(movable, 0)]
        for index in movable:
            free_ns = self.steps[index - 1].end_ns if index else 0
            halfway_ns = (free_ns + self.steps[index].at_ns) // 2 // NS_PER_MS * NS_PER_MS
            times = {free_ns, halfway_ns, *[over_ns(mutation) + NS_PER_MS for mutation in scenario.mutations]}
            moves += [{index: at_ns} for at_ns in sorted(times) if free_ns <= at_ns < self.steps[index].at_ns]
        for move in moves if len(moves) > 1 else ():
            steps = [step._replace(at_ns=move.get(index, step.at_ns)) for index, step in enumerate(self.steps)]
            yield Candidate(scenario, replace(self, steps=tuple(steps)))

    def shrink_values(self, scenario: Scenario, accept: Callable[[Candidate], bool]) -> None:
        """Let Hypothesis shrink the choices of the base and of all steps together, so that equal values stay equal."""
        is_first = True

        def fails(draws: Draws, is_simpler: Callable[[], bool]) -> bool:
            nonlocal is_first
            was_first, is_first = is_first, False
            try:
                base, used = draws.with_choices(self.scenarios) if self.choices else (self.base, ())
            except Exception:  # noqa: BLE001  # the code of a strategy may raise anything
                return False
            for moved, origin in islice(self._moved(scenario, base, used), 1):
                for candidate in origin.completed(moved, draws):
                    return was_first or (is_simpler() and any(map(accept, _with_earlier_faults(candidate))))
            return False

        shrink_choices((*self.choices, *[choice for step in self.steps for choice in step.choices]), fails)

    def provenance(self, scenario: Scenario) -> Provenance:
        """Return what a later session needs to draw a scenario again."""
        choices = encode_choices(self.choices or self.fixed_choices)
        if self.factory is None:
            return Provenance(choices=choices)
        return Provenance(
            choices=choices,
            base=fingerprint(emit(self.base)),
            scripted=fingerprint(faults_of(self.base)),
            assertions=tuple(map(fingerprint, replace(self, replayed=None).assertions(scenario))),
            fault_kinds=tuple([kind for kind in self.faults.kinds if kind not in map(kind_of, self.injected)]),
            fault_peers=self.faults.peers,
            durations=(self.base.duration_ns, *self.durations_ms),
            quiet_from_ns=self.quiet_from_ns,
        )

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Allow to remove the kinds of faults that no assertion is made from. A file cannot make its assertions again."""
        injected, claimed = faults_of(scenario), [kind_of(assertion) for assertion in scenario.assertions]
        before = [assertion for assertion in self.assertions(scenario) if kind_of(assertion) in claimed]
        allowed: dict[str, bool] = {}
        for fault in passes.faults_with_ends(scenario):
            kind = kind_of(mutation_of(injected[fault[0]]))
            left = tuple([mutation for index, mutation in enumerate(scenario.mutations) if index not in fault])
            after = self.assertions(structs.replace(scenario, mutations=left))
            allowed[kind] = allowed.get(
                kind, kind in self.faults.kinds and kind not in map(kind_of, self.injected)
            ) and all(claim in after for claim in before)
        return structs.replace(scenario, shrink=ShrinkLimits(faults=tuple(filter(allowed.get, allowed))))

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator[Candidate]:
        """Yield the faults of a scenario on the base of other choices."""
        for base, used in draw_from(self.scenarios, choices):
            yield from starmap(Candidate, self._moved(scenario, base, used))

    def _moved(
        self, scenario: Scenario, base: Scenario, choices: Choices
    ) -> Iterator[tuple[Scenario, "MachineOrigin"]]:
        if self.quiet_from_ns is not None and _timing(base) != _timing(self.base):
            return  # the quiet phase would begin at another time
        injected = self._of_rules(scenario)
        for ids in self._renamings(scenario, injected, base):
            moved = self._on_base(scenario, base, passes.rename_peers(injected, ids))
            if not injected or self._is_possible(moved):
                yield _without_idle_ends(moved, faults_of(base)), replace(self, choices=choices, base=base)

    def _renamings(
        self, scenario: Scenario, injected: Sequence[Mutation | Triggered], base: Scenario
    ) -> list[dict[str, str | None]]:
        """Return ways to give the faults of a scenario to the peers of a base.

        A peer takes the place of one that has its kind and that faults may hit alike. Either the first peers stay, or those
        that the most faults name.
        """
        named = {
            peer.id: len(injected) - len(passes.rename_peers(injected, {peer.id: None})) for peer in scenario.peers
        }
        old, new = self._roles(scenario), self._roles(base)
        if [(role, len(ids)) for role, ids in new.items() if len(ids) > len(old.get(role, ()))]:
            return []  # a cut of all peers, say, would miss the additional ones
        ways: list[dict[str, str | None]] = []
        for rank in (lambda _: 0, lambda peer: -named[peer]):
            ids: dict[str, str | None] = dict.fromkeys(named)
            for role, peers in new.items():
                staying = sorted(old[role], key=rank)[: len(peers)]
                ids |= zip(sorted(staying, key=old[role].index), peers, strict=True)
            ways += [] if ids in ways else [ids]
        return ways

    def _roles(self, scenario: Scenario) -> dict[tuple[str, bool], list[str]]:
        roles: dict[tuple[str, bool], list[str]] = {}
        for peer in scenario.peers:
            roles.setdefault((peer.kind, peer.id in self.faults.peers), []).append(peer.id)
        return roles

    def _is_possible(self, scenario: Scenario) -> bool:
        """Tell whether the rules could inject the faults of a scenario. The loader checks that their targets exist."""
        if scenario.relays != self.base.relays and RelayCapacityChange in map(type, scenario.mutations):
            return False  # the end of such a fault restores the capacities of the old relay
        if self.faults.peers and not any({peer.id, peer.kind} & {*self.faults.peers} for peer in scenario.peers):
            return False
        state = FaultState(scenario, kinds_of(scenario, KINDS), self.faults.peers)
        for mutation in scenario.mutations:
            if isinstance(mutation, PeerKill) and not FAULTS[kind_of(mutation)].possible(state):
                return False
            state.follow(mutation)
        return True

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield the scenario with one fault that has a smaller drawn number, or one link or peer, or an earlier event."""
        injected = faults_of(scenario)
        for index, entry in enumerate(injected):
            for mutation in self._milder(mutation_of(entry)):
                changed = structs.replace(entry, mutation=mutation) if isinstance(entry, Triggered) else mutation
                yield passes.with_mutations(scenario, [*injected[:index], changed, *injected[index + 1 :]])
        for nth in passes.event_numbers(scenario):
            for earlier in dict.fromkeys((1, (nth + 1) // 2, max(1, nth - 1))):
                yield passes.after_events(scenario, {nth: earlier})

    def _milder(self, fault: Any) -> Iterator[Mutation]:
        if kind_of(fault) not in self.faults.kinds or is_end(fault, self.base):
            return
        exposed = FaultState(self.base, kinds_of(self.base, KINDS), self.faults.peers).exposed
        for link in getattr(fault, "links", ()):
            if link.source in exposed or link.source.startswith("@"):
                yield structs.replace(fault, links=(link,))
        if isinstance(fault, Restart):
            yield from (structs.replace(fault, peers=(peer,), gap_ns=0) for peer in fault.peers)
        for field in filter(fault.__struct_fields__.__contains__, _NUMBERS):
            name = _OWN_NUMBERS.get((type(fault), field), _NUMBERS[field])
            values = [
                value * (NS_PER_MS if name.endswith("_ms") else 1) for value in _values(getattr(self.faults, name))
            ]
            smaller = [value for value in values if abs(value) < abs(getattr(fault, field) or 0)]
            for value in dict.fromkeys(smaller and (smaller[0], smaller[len(smaller) // 2], smaller[-1])):
                yield structs.replace(fault, **{field: value})


@cache
def _values(numbers: st.SearchStrategy[int]) -> list[int]:
    """Return the numbers that a strategy draws with the fewest choices, the smallest first. Ours draw round numbers so."""
    drawn = {value: len(used) for choice in range(POOL) for value, used in draw_from(numbers, (choice,))}
    return sorted([value for value in drawn if drawn[value] == min(drawn.values())], key=abs)


def _with_earlier_faults(candidate: Candidate) -> Iterator[Candidate]:
    """Yield a candidate with simpler values. A service test may then visit its sites less often, so also try the first visits."""
    yield candidate
    scenario = candidate.scenario
    if scenario.test is not None:
        # A stall that follows the first reply is too late for the first request.
        has_stall = any(isinstance(entry.mutation, Stall) for entry in scenario.triggered)
        earlier = next(passes.after_requests(scenario), scenario) if has_stall else scenario
        yield candidate._replace(scenario=passes.at_first_visits(earlier))


def _timing(base: Scenario) -> tuple[int, ...]:
    return base.duration_ns, *map(over_ns, base.mutations)


def _without_idle_ends(scenario: Scenario, kept: Collection[Mutation | Triggered]) -> Scenario:
    """Remove the ends whose fault has gone with its peer."""
    injected = faults_of(scenario)
    firsts = [(injected[fault[0]], fault) for fault in passes.faults_with_ends(scenario)]
    idle = [fault for first, fault in firsts if first not in kept and is_end(mutation_of(first), scenario)]
    return passes.without(scenario, idle)


MAX_RUNS: Final = 1_000
MAX_TOTAL_DISPATCHES: Final = 2_000_000
"""The limits of one shrink. Two million dispatches take about half a minute."""
_RERUNS: Final = 4
"""How often a scenario is run twice, to see a difference that appears in some runs only."""


@using_snapshots(is_on=False)
def runs_differ(scenario: Scenario, kinds: KindRegistry) -> bool:
    """Tell whether two runs of a scenario differ, in any of a few attempts."""
    return any(rerun_and_diff(simulate(scenario, kinds), kinds) is not None for _ in range(_RERUNS))


def shrink_failure(failure: Failure, origin: Origin, session: Session, limits: Limits) -> Failure:
    """Return the failure with a smaller scenario, as far as the limits allow. The observer gets every smaller one.

    Args:
        failure: The failing example.
        origin: The source of other scenarios that the property could have drawn.
        session: Its observer is notified, and its options limit the real time.
        limits: The property's limits of one run.
    """
    kinds, observer, seconds, best = session.kinds, session.observer, session.options.shrink_seconds, failure

    def update(progress: Progress) -> None:
        nonlocal best
        if progress.best != best.scenario:
            # New evidence would cost one more run for each step. Only the last scenario gets it.
            provenance = progress.origin.provenance(progress.best)
            best = structs.replace(best, scenario=progress.best, provenance=provenance, evidence=(), digest="")
        observer.shrinking(best, progress.percent)

    def finish(shrunk: Shrunk) -> Failure:
        cold = _failure_of(shrunk.scenario, failure, kinds, limits)
        if cold is failure and any(peer.kind == EXECUTABLE_KIND for peer in failure.scenario.peers):
            session.stats(failure.property_name).notes.append(NOT_CONFIRMED)
        small = structs.replace(
            cold,
            machine=failure.machine,
            runtime=failure.runtime,
            blob=failure.blob,
            examples=failure.examples,
            number=failure.number,
            provenance=failure.provenance if cold is failure else shrinker.best.origin.provenance(cold.scenario),
            can_shrink_more=failure.shown_by_file and not shrunk.complete,
        )
        # The steps run once more, outside Hypothesis' shrinker, which drops the notes.
        small = with_steps(small, shrinker.best.origin, shrinker.best.scenario)
        # Shrinking keeps the signature, but not the message. A marker that expects only the new one would hide this failure.
        if is_expected(small, session) and not is_expected(failure, session):
            small = failure
        observer.shrunk(small)
        return small

    try:
        with using_snapshots():
            shrinker = Shrinker(
                failure.scenario,
                kinds,
                origin=origin,
                max_runs=MAX_RUNS,
                max_total_dispatches=MAX_TOTAL_DISPATCHES,
                is_time_up=observer.stopwatch(seconds) if seconds else None,
                limits=limits,
                differs=partial(runs_differ, kinds=kinds) if failure.kind == "nondeterminism" else None,
                progress=update,
                workers=session.workers,
            )
    except InputError:  # one run of the file does not show the failure
        return failure
    first = shrinker.so_far().scenario
    try:
        with using_snapshots():
            shrunk = shrinker.run()
    except InputError:  # a candidate cannot run at all
        return failure
    except KeyboardInterrupt:
        if shrinker.so_far().scenario != first:
            with ended_by_signals():  # a second Ctrl-C ends these runs too; the earlier report then stays
                observer.interrupted()
                finish(shrinker.so_far())
        raise
    return finish(shrunk)


def with_steps(failure: Failure, origin: Origin, scenario: Scenario) -> Failure:
    """Return a failure with the code of its steps, if it has any. They run again in `scenario` for that."""
    replayed = origin.replayed_in(scenario) if isinstance(origin, MachineOrigin) else None
    return structs.replace(failure, replayed=replayed)


def _failure_of(scenario: Scenario, before: Failure, kinds: KindRegistry, limits: Limits) -> Failure:
    """Return the failure of a smaller scenario, with its own time and evidence; `before` if it passes. The run is cold."""
    if before.kind == "nondeterminism":
        return structs.replace(before, scenario=scenario)
    run = simulate(scenario, kinds, limits=limits, catch_abort=True)
    if run.abort is not None:
        return abort_failure(run.abort, scenario, test_id=before.test_id, limits=limits)
    about = {"property_name": before.property_name, "scenario": scenario, "test_id": before.test_id}
    return of_verdicts(run.verdicts, run.records, digest=run.digest, **about) or before
