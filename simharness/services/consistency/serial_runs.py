"""Computes what a trial may leave behind, by running its requests one after the other with the current code.

The application is its own specification. Each serial run repeats the test function with the same seed up to the first request of
the trial, and then sends recorded requests. Ids, cookies and tokens need no rebinding, because the run is identical up to there.

A file could store the allowed states, but then no fix that changes a column would turn it green. So they are computed before each
run of a trial, and cached only while the sources stay the same. A search screens its trials against the few runs that nearly
always suffice. The other runs can only allow more, so they are needed only before a failure is reported.
"""

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.protocols import http
from simharness.search.coverage.fault_variant import FaultVariant
from simharness.services.consistency.conductor import MAX_READS, Allowed, Observation, Oracle, TrialConductor, Visit
from simharness.services.consistency.serial_run_cache import (
    RunName,
    SerialRunKey,
    Variation,
    recorded_cache,
    shared_cache,
)
from simharness.services.consistency.states import Mask, adds_up, increase, learn_masks, unstable_tables
from simharness.services.faults.variant_faults import faults_for, variants_at
from simharness.services.shared.consistency_script import (
    CHECK,
    RETRY_PAUSES,
    CheckOptions,
    HttpRequest,
    Script,
    is_failure,
    needs_retry,
)
from simharness.simulator.engine.records import Record
from simharness.simulator.process_formats.consistency import ConsistencyTrial, Disturbance, TrialFault
from simharness.simulator.process_formats.interactions import RequestEffect, Site
from simharness.simulator.process_formats.service_test import replica_ids
from simharness.simulator.scenario.mutations import Triggered
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError
from simharness.support.run_context.debugging import debugging
from simharness.support.run_context.process_snapshots import using_snapshots
from simharness.support.run_context.progress import announce
from simharness.support.run_context.recording import using_recording
from simharness.support.units import NS_PER_MS

RunWith = Callable[[Scenario, TrialConductor], Sequence[Record]]
"""Runs a scenario, and returns its records."""
_MARGIN_MS: Final = 200
"""A hold lasts this much longer than the other request should need."""
_AFTER_HOLD_MS: Final = 5
_PROBE_MS: Final = 2_000
_MAX_MOVED: Final = 12
"""After an edit, a replay tries this many fault points. A worker that polls may have hundreds."""


_DELAYS_MS: Final = {
    Variation.NONE: 0,
    Variation.OTHER_START: 2_370,
    Variation.OTHER_SEED: 5_710,
    Variation.LATER: 61_130,
}
"""They are not whole seconds, so that the phase of a polling worker differs too."""


class Prepared(NamedTuple):
    """All that a run of a trial needs."""

    conductor: TrialConductor
    faults: tuple[Triggered, ...] = ()


class SerialRuns:
    """The fault-free runs of the test of one scenario. Requests are named by their position in the block, from 1."""

    def __init__(self, scenario: Scenario, run_with: RunWith) -> None:
        assert scenario.test is not None
        self._test = replace(scenario.test, consistency=None)
        self._base = base = replace(
            scenario,
            test=self._test,
            mutations=(),
            triggered=(),
            assertions=(),
            early_terminate_on_all_assertions_resolved=False,
        )
        self._run_with = run_with
        self._shared_cache = shared_cache()
        self._recorded_cache = recorded_cache()
        self._shared_cache.update(self._recorded_cache)  # a replay brings its serial runs with it
        peers = [(peer.id, sorted(peer.kind_config.items())) for peer in base.peers]
        self._scenario_digest = hashlib.sha256(
            repr((base.seed, base.default_link, base.links, peers, self._test)).encode()
        ).digest()

    def _observe(self, name: RunName, variation: Variation, prepare: Callable[[], Prepared]) -> Observation:
        key = SerialRunKey(self._scenario_digest, name, variation)
        observation = self._shared_cache.get_or_run(key, lambda: self._run(prepare(), variation))
        self._recorded_cache.add(key, observation)
        return observation

    def _run(self, prepared: Prepared, variation: Variation) -> Observation:
        scenario = replace(self._base, triggered=prepared.faults)
        if variation.is_reseeded:
            test = self._test
            test = replace(test, seed=test.seed ^ variation.value, latency_ns=test.latency_ns + NS_PER_MS)
            scenario = replace(scenario, test=test, seed=scenario.seed ^ (variation is Variation.OTHER_START))
        with debugging(None), using_snapshots(), using_recording(None):
            records = self._run_with(scenario, prepared.conductor)
        return prepared.conductor.observation(records)

    @cached_property
    def baseline(self) -> Observation:
        """The run of the whole function."""
        return self._observe((), Variation.NONE, lambda: Prepared(TrialConductor()))

    @property
    def options(self) -> CheckOptions:
        """Those of the block."""
        assert self.baseline.options is not None
        return self.baseline.options

    def service_of(self, request: HttpRequest) -> str:
        """Return the service that gets a request."""
        return self._test.service_by_peer()[request.peer]

    def _recorded(self, variation: Variation) -> Mapping[int, HttpRequest]:
        if not variation.is_reseeded:
            return self.baseline.requests
        other = self._observe((), variation, lambda: Prepared(TrialConductor()))
        if other.failure:
            raise ArgumentError(CHECK, f"with another seed, the test fails without any fault: {other.failure}")
        ours, theirs = [[request.method for request in seen.requests.values()] for seen in (self.baseline, other)]
        if ours != theirs:
            rule = "the block sends different requests with another seed. Send a fixed sequence, one request at a time"
            raise ArgumentError(CHECK, rule)
        return other.requests

    @cached_property
    def names(self) -> dict[int, str]:
        """A unique name for each request. `accept` has these, so they contain nothing that depends on the seed."""
        names = {}
        counts = Counter[str]()
        both = zip(self.baseline.requests.values(), self._recorded(Variation.OTHER_START).values(), strict=True)
        for position, (request, other) in enumerate(both, 1):
            parts = [part if part in other.path.split("/") else "*" for part in request.path.split("/")]
            counts[name := f"{request.method} {'/'.join(parts)}"] += 1
            names[position] = name if counts[name] == 1 else f"{name} #{counts[name]}"
        return names

    def title(self, requests: Sequence[int]) -> str:
        """Return the name of all trials with these requests."""
        first = self.names[min(requests)]
        last = self.names[max(requests)]
        if len(requests) == 1:
            return f"{first} under a fault"
        if first == last:
            return f"{first} twice"
        return f"{first} with {last}"

    def _script(self, order: Sequence[int], variation: Variation = Variation.NONE) -> tuple[int, Script]:
        """Return the message at which the function is cut off, and the script that sends some requests in its place."""
        recorded = list(self._recorded(variation).items())
        is_reseeded = variation.is_reseeded
        requests = [self._balanced(recorded[at - 1][1], index + is_reseeded) for index, at in enumerate(order)]
        script = Script(requests=requests, delay_ms=_DELAYS_MS[variation], shifts_sequences=is_reseeded)
        return recorded[min(order) - 1][0], script

    def _balanced(self, request: HttpRequest, turn: int) -> HttpRequest:
        """Spread requests over the replicas, unless they name one. A lock in one process must not pass for a fix."""
        service = self.service_of(request)
        if http.host_of(request.data) == request.peer:
            return request
        replicas = replica_ids(service, self._test.services[service].replicas)
        return replace(request, peer=replicas[turn % len(replicas)])

    def serial(
        self, order: tuple[int, ...], variation: Variation = Variation.NONE, *, is_spaced: bool = False
    ) -> Observation:
        """Return the run that sends some requests, each after the answer to the one before.

        Raises:
            ArgumentError: If the test itself fails in that run, as when `observe` raises an error.
        """
        names = ", then ".join(self.names[position] for position in order)

        def prepare() -> Prepared:
            cut_at, script = self._script(order, variation)
            announce(f"running {names} without faults", in_each_run=True)
            reads = MAX_READS if len(order) == 1 and variation is Variation.NONE else 1 + is_spaced
            return Prepared(TrialConductor(script=replace(script, is_spaced=is_spaced), cut_at=cut_at, reads=reads))

        seen = self._observe((order, is_spaced), variation, prepare)
        if seen.failure or not seen.states:
            reason = seen.failure or "the function did not repeat its requests"
            raise ArgumentError(CHECK, f"cannot get the state after {names}, without any fault: {reason}")
        return seen

    def masks_of(self, position: int) -> dict[Mask, None]:
        """Return the masks that one request needs. This is also the control: by itself, it must always have the same effect.

        Raises:
            ArgumentError: If it has not.
        """
        states = self.serial((position,)).states
        (other,) = self.serial((position,), Variation.OTHER_START).states
        masks = dict.fromkeys(learn_masks(states[0], other))
        if tables := unstable_tables(states[0], states[-1], masks):
            rule = (
                f"{', '.join(tables)} still changes more than {self.options.settle_ms // 1_000} s after a request. "
                f"If that is its background work, raise `settle_seconds`. If not, add `ignore={tables}`"
            )
            raise ArgumentError(CHECK, rule)
        if tables := unstable_tables(states[0], other, masks):
            rule = f"two runs without faults or concurrency differ in the rows of {', '.join(tables)}. Add `ignore={tables}`"
            raise ArgumentError(CHECK, rule)
        return {mask: None for mask in masks if not self._is_counter(mask, position)}

    def _is_counter(self, mask: Mask, position: int) -> bool:
        """Tell whether a request adds a fixed amount to a number. With random test data, a mask would hide its lost updates."""
        if not increase(self.serial((position,)).states[0], mask):
            return False
        for variation in (Variation.NONE, Variation.OTHER_START):
            once = self.serial((position,), variation).states[0]
            twice = self.serial((position, position), variation).states[0]
            if not adds_up(once, twice, mask):
                return False
        return True

    def _background_writes(self, seen: Observation) -> list[Visit]:
        """Return the first visit of each SQL statement that writes after the first answer, while workers have their time."""
        first: dict[Site, Visit] = {}
        for visit in seen.visits:
            site = visit.interaction.site
            delay_ms = visit.after_ms - seen.answers[0].after_ms
            is_sql = site.type == "statement" or site.other in self.options.sql_servers
            if is_sql and visit.interaction.effect is RequestEffect.WRITE and 0 < delay_ms < self.options.settle_ms:
                first.setdefault(site, visit)
        return list(first.values())

    def fault_points(self, order: tuple[int, ...], kind: Disturbance) -> dict[TrialFault, tuple[FaultVariant, Visit]]:
        """Return where a kind of fault can hit the first of some requests, each with its variant and its trigger."""
        # The second request may also race with the background work of the first.
        has_jobs = len(order) > 1 and bool(self._background_writes(self.serial(order[:1])))
        seen = self.serial(order, is_spaced=has_jobs)
        points = dict[TrialFault, tuple[FaultVariant, Visit]]()
        of_jobs = self._background_writes(seen) if has_jobs else []
        with_sqlite = [visit.interaction.peer for visit in seen.visits if visit.interaction.site.type == "statement"]
        # A hold is not a fault that `faults=False` rules out: any network can be slow.
        block = {**seen.block, "peers": list(self._test.service_by_peer())} if kind == "hold" else seen.block
        for visit in seen.visits:
            site = visit.interaction.site
            if kind == "hold" and visit.after_ms > seen.answers[0].after_ms and visit not in of_jobs:
                continue
            # SQLite changes its files many times in one atomic commit.
            if site.is_file and visit.interaction.peer in with_sqlite:
                continue
            variant = _VARIANTS.get((kind, site.type))
            if variant and variant in variants_at(visit.interaction, block, self._base):
                points[TrialFault(kind=kind, site=site.listed, nth=visit.nth, write=len(points) + 1)] = variant, visit
        return points

    def _triggered(self, order: tuple[int, ...], fault: TrialFault, hold_ms: int) -> tuple[int, tuple[Triggered, ...]]:
        """Return the time at which a fault has begun, and its entries."""
        variant, visit = self.fault_points(order, fault.kind)[fault]
        block = {**self.serial(order).block, "peers": list(self._test.service_by_peer())}
        lasts_ns = hold_ms * NS_PER_MS if fault.kind == "hold" else 0
        return visit.after_ms + _AFTER_HOLD_MS, faults_for(
            variant, visit.interaction, visit.nth, block, self._base, lasts_ns
        )

    def can_overlap(self, position: int) -> bool:
        """Tell whether the server answers another request during this one.

        The probe asks for an unknown path. With a request of the test, a correct lock would look like a server with one thread.
        """

        def prepare() -> Prepared:
            cut_at, script = self._script((position, position))
            first, second = script.requests
            probe = replace(second, method="GET", data=http.as_get(second.data, "/simharness-probe"))
            hold = next(iter(self.fault_points((position,), "hold")), None)
            halfway_ms = self.serial((position,)).answers[0].after_ms // 2
            at_ms, faults = self._triggered((position,), hold, _PROBE_MS) if hold else (halfway_ms, ())
            script = replace(script, requests=[first, probe], overlap_ms=at_ms)
            return Prepared(TrialConductor(script=script, cut_at=cut_at), faults)

        answers = self._observe(position, Variation.NONE, prepare).answers
        return bool(answers) and answers[1].after_ms < answers[0].after_ms

    def prepare(self, trial: ConsistencyTrial) -> Prepared:
        """Return the conductor and the faults of a trial. If the test fails or lacks its requests, the function runs normally."""
        if self.baseline.failure:
            return Prepared(TrialConductor(is_trial=True))
        positions = {name: position for position, name in self.names.items()}
        order = tuple([positions.get(name, 0) for name in trial.names]) or trial.requests
        if any(position not in self.names for position in order):
            return Prepared(TrialConductor(is_trial=True))
        trial = replace(trial, requests=order)
        if (saved := trial.fault) and saved not in (points := self.fault_points(order, saved.kind)):
            # An edit has changed the statements, and may only have moved the bug.
            moved = [replace(trial, fault=point) for point in _nearest(saved, list(points))]
            trial = next(filter(self._fails, moved), moved[0] if moved else replace(trial, fault=None))
        return self._prepare(trial)

    def _fails(self, trial: ConsistencyTrial) -> bool:
        seen = self._observe(trial, Variation.NONE, lambda: self._prepare(trial))
        return bool(seen.failure or set(seen.errors) - set(self.oracle(trial).errors))

    def trial(self, order: tuple[int, ...], fault: TrialFault | None = None) -> ConsistencyTrial:
        """Return the trial of some requests."""
        return ConsistencyTrial(requests=order, names=tuple([self.names[position] for position in order]), fault=fault)

    def _prepare(self, trial: ConsistencyTrial) -> Prepared:
        order = trial.requests
        fault = trial.fault
        is_race = len(order) > 1
        cut_at, script = self._script(order)
        at_ms = 0
        faults = tuple[Triggered, ...]()
        if fault is not None:
            at_ms, faults = self._triggered(order, fault, self.serial(order[::-1]).answers[-1].after_ms + _MARGIN_MS)
        script = replace(script, overlap_ms=at_ms if is_race else None, retries=not is_race)
        oracle = self.oracle(trial)
        is_vacuous = not (trial.screening or any(state for _, state in oracle.allowed))
        # After a fault, a job may be delivered again when its lease expires.
        reads = 1 if is_race else MAX_READS - 1
        conductor = TrialConductor(
            script=script, cut_at=cut_at, oracle=oracle, reads=reads, is_trial=True, is_vacuous=is_vacuous
        )
        return Prepared(conductor, faults)

    def oracle(self, trial: ConsistencyTrial) -> Oracle:
        """Return the states and the errors that are possible without concurrency and faults."""
        requests = trial.requests
        names = [self.names[position] for position in requests]
        oracle = Oracle(self.title(requests), names, trial.fault, [], {}, [])
        alone = self.serial((min(requests),)).states[0]
        for index, position in enumerate(requests):
            oracle.masks.update(self.masks_of(position))
            if position == min(requests):
                oracle.allowed.append(Allowed((index,), alone))
        for indexes in ((0, 1), (1, 0)) if len(requests) > 1 else ((0, 0),):
            order = tuple([requests[index] for index in indexes])
            runs = [self.serial(order)]
            if not trial.screening:
                spaced = self.serial(order, is_spaced=True)
                later = self.serial(order, Variation.LATER)
                oracle.allowed.append(Allowed(indexes[:1], spaced.states[0]))
                for mask in (
                    *_masks(runs[0], later),
                    *_masks(runs[0], self.serial(order, Variation.OTHER_SEED)),
                    *_masks(spaced, self.serial(order, Variation.OTHER_START, is_spaced=True)),
                ):
                    if not any(self._is_counter(mask, position) for position in requests):
                        oracle.masks[mask] = None
                runs.append(spaced)
            oracle.allowed.extend(Allowed(indexes, seen.states[-1]) for seen in runs)
            oracle.errors.extend(error for seen in runs for error in seen.errors)
        if len(requests) == 1 and not trial.screening and needs_retry(self.serial(requests * 2).statuses):
            # The client repeats a refused retry, and each refusal may leave a row in a log.
            for count in range(3, len(RETRY_PAUSES) + 2):
                oracle.allowed.append(Allowed((0,) * count, self.serial(requests * count).states[0]))
        oracle.allowed.append(Allowed((), {}))
        serves_retries = len(requests) == 1 and not is_failure(self.serial(requests * 2).statuses[-1])
        return oracle._replace(serves_retries=serves_retries)


_VARIANTS: Final[Mapping[tuple[Disturbance, str], FaultVariant]] = {
    ("hold", "request"): FaultVariant.HELD_BRIEFLY,
    ("hold", "statement"): FaultVariant.HELD_BRIEFLY,
    ("lose_request", "request"): FaultVariant.REQUEST_LOST,
    ("lose_reply", "reply"): FaultVariant.REPLY_LOST,
    ("crash", "reply"): FaultVariant.DIES_AFTER,
    ("crash", "statement"): FaultVariant.DIES_BEFORE,
    ("crash", "change"): FaultVariant.DIES_BEFORE,
}
"""By the kind of fault and the type of site."""


def _masks(seen: Observation, varied: Observation) -> Iterator[Mask]:
    """Yield the masks of two runs. With other answers, they have done different things, and their differences are not noise."""
    for states in zip(seen.states, varied.states, strict=True) if seen.statuses == varied.statuses else ():
        yield from learn_masks(*states)


def _nearest(saved: TrialFault, points: Sequence[TrialFault]) -> list[TrialFault]:
    """Return the fault points of the current code that are most like a saved one."""

    def distance(point: TrialFault) -> tuple[bool, int]:
        return (
            (False, abs(point.nth - saved.nth)) if point.site == saved.site else (True, abs(point.write - saved.write))
        )

    return sorted(points, key=distance)[:_MAX_MOVED]
