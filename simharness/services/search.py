"""The `SimulationMachine` of a service test. Its faults follow the messages inside the blocks of `world.faults` (ruling SV3)."""

import inspect
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, ClassVar, Final

import msgspec
import pytest
from hypothesis import reject
from hypothesis import strategies as st
from hypothesis.stateful import run_state_machine_as_test

from simharness.model.errors import ArgumentError
from simharness.model.fault_ends import end_of
from simharness.model.links import LinkRef
from simharness.model.mutations import RECORDER, After, Mutation, OneWayCut, Partition, Restart, Triggered
from simharness.model.records import EventRecord
from simharness.model.scenario import Scenario
from simharness.model.service_test import FAULTS_BEGAN, SENDS, TEST_PEER, TEST_REJECTED
from simharness.model.units import NS_PER_MS
from simharness.processes.net.names import service_of
from simharness.properties import _hypothesis
from simharness.properties._hypothesis import Draws
from simharness.properties.declared_assertions import Declared
from simharness.properties.effects import Effects
from simharness.properties.faults.allowed import Faults
from simharness.properties.faults.kinds import FAULTS
from simharness.properties.faults.state import FaultState
from simharness.properties.machine import SimulationMachine
from simharness.properties.strategies import POOL, logarithmic
from simharness.properties.timeline import Timeline
from simharness.properties.vacuity import EFFECT, FAULT
from simharness.run import kinds_of
from simharness.services import world
from simharness.services.definitions import ServiceTest
from simharness.services.message_weights import FULL_WEIGHT, MessageWeights
from simharness.services.scenarios import scenarios_of

_FAULTS: Final = Faults(kinds=world.FAULTS, duration_ms=logarithmic(100, 10_000))
"""Some faults outlast the usual timeout of five seconds."""
_MAX_FAULTS: Final = 3
"""Faults in one block that follow the requests of one service, and their replies."""
_MEAN_GAPS: Final = st.sampled_from((None, 4, 8, None, 4, 8, 2, 16, 1))
"""The mean number of messages of full weight between two faults; None for no faults. A block may have 3 of them or 100."""
_GAPS: Final = st.sampled_from(range(POOL))
_DELAYS_NS: Final = st.sampled_from((*[1_000] * 9, NS_PER_MS, 30 * NS_PER_MS, 300 * NS_PER_MS))
"""Most faults come before the answer to their message. Later ones hit work that sends nothing."""
_EXPLICIT_EXAMPLES: Final = 10
"""How often the arguments of an `@example` run, each time with other faults."""


class _FaultSchedule:
    """Chooses the messages of one service that faults follow.

    Each service has its own. With one for all, the first service in a chain would take the faults, and a worker would get none.
    """

    def __init__(self, draws: Draws) -> None:
        self._draws, self._mean_gap = draws, draws(_MEAN_GAPS)
        self._left = _MAX_FAULTS if self._mean_gap else 0
        self._gap = self._draw_gap()

    def _draw_gap(self) -> int:
        return 2 * self._mean_gap * FULL_WEIGHT * self._draws(_GAPS) // POOL if self._mean_gap and self._left else 0

    def is_due(self, weight: int) -> bool:
        """Count a message, and tell whether a fault follows it."""
        self._gap -= weight
        if self._gap >= 0 or not self._left:
            return False
        self._left -= 1
        self._gap = self._draw_gap()
        return True


class ServiceMachine(SimulationMachine):
    """The base of the machines of service tests. The test function decides all but the faults, so one step is the whole run."""

    _needs_effects: ClassVar[bool] = True
    _skips_examples: ClassVar[bool] = False

    def _start(self, scenario: Scenario, declared: tuple[Declared, ...], observer: Effects | None = None) -> Timeline:
        del observer
        example: Any = self._example
        timeline: Any = super()._start(scenario, declared, example.effects)
        timeline.advance, origin = self._advance, example.origin
        example.origin = lambda: replace(origin(), faults=_FAULTS)  # the test could have left out each fault
        return timeline  # type: ignore[no-any-return]  # a `Timeline`

    def _advance(self, to_ns: int) -> None:
        del to_ns
        if self.now_ns < self._last_ns:
            self._inject_faults(_hypothesis.current_draws())
            self.run.advance(self._last_ns)

    def _events(self) -> Iterator[EventRecord]:
        """Run until the test function ends, and yield each event at its instant."""
        run, seen = self.run, 0
        while not run.has_ended and run.next_ns < self._last_ns:
            run.advance(run.next_ns + 1)
            new, seen = run.records[seen:], len(run.records)
            yield from (record for record in new if isinstance(record, EventRecord))

    def _inject_faults(self, draws: Draws) -> None:
        """Let faults follow random messages, each with a chance in proportion to its weight."""
        assert self._example is not None
        weights, schedules = MessageWeights(), dict[str, _FaultSchedule]()
        kinds, peers = list[str](), list[str]()
        self._example.goals |= {f"example:{self.name}": False} if self._skips_examples else {}
        for record in self._events():
            event, sender = record.event, str(record.host_id)
            if sender == TEST_PEER and event["kind"] == TEST_REJECTED:
                if "xfail" in event:
                    pytest.xfail(event["reason"])
                if "reason" in event:
                    pytest.skip(event["reason"])
                reject()
            if sender == TEST_PEER and event["kind"] == FAULTS_BEGAN:
                kinds, peers = event["faults"], event["peers"]
                self._example.goals |= {f"{FAULT}{kind}": True for kind in kinds}
                self._example.goals |= {EFFECT: False} if self._needs_effects else {}
                schedules, client, weight = {}, TEST_PEER, FULL_WEIGHT
            elif SENDS in event["kind"] and (sender in peers or event.get("to") in peers):
                weight = weights.weigh(sender, str(event.get("to")), event["kind"])
                client = service_of(weights.client_of(sender, str(event.get("to"))))
            else:
                continue
            schedule = schedules[client] = schedules.get(client) or _FaultSchedule(draws)
            if schedule.is_due(weight) and peers and not self.run.has_ended:
                self.run.inject_after(*self._draw_fault(draws, record, draws.pick(kinds), peers))

    def _draw_fault(self, draws: Draws, record: EventRecord, kind: str, exposed: list[str]) -> list[Triggered]:
        """Return a fault at one end of a message, and its end. At the start of a block it hits any service."""
        sender, receiver = str(record.host_id), record.event.get("to") or draws.pick(exposed)
        hits_sender = sender in exposed and (receiver not in exposed or draws.pick((True, False)))
        # `RECORDER` is whichever replica sends the message, so the fault stays in place while the arguments shrink.
        peer, other = (RECORDER, receiver) if hits_sender else (receiver, RECORDER)
        base = self.run.base
        state = FaultState(base, kinds_of(base, self._session.kinds), exposed)  # as if no peer were down
        if not FAULTS[kind].possible(state):
            raise ArgumentError("world.faults", f"{kind} is not possible on this system")
        fault = _between(draws(FAULTS[kind].draws(_FAULTS, state, self.now_ns)), peer, other)
        event = record.event["kind"]
        after = After(event=event, nth=self.run.event_counts[event], delay_ns=draws(_DELAYS_NS))
        later = msgspec.structs.replace(after, delay_ns=after.delay_ns + draws(_FAULTS.duration_ms) * NS_PER_MS)
        ends = [Triggered(after=later, mutation=end) for end in end_of(fault, 0, base)]
        return [Triggered(after=after, mutation=fault), *ends]


def _between(fault: Any, peer: str, other: str) -> Mutation:
    """Return a drawn fault so that it hits `peer`, or its links with `other`."""
    changes: dict[str, Any] = {"peer": peer}
    if isinstance(fault, Partition | OneWayCut):
        changes = {"peers_a": (peer,), "peers_b": (other,)}
    elif isinstance(fault, Restart):
        changes = {"peers": (peer,), "gap_ns": 0}
    elif hasattr(fault, "links"):
        changes = {"links": (LinkRef(source=peer, target=other), LinkRef(source=other, target=peer))}
    return msgspec.structs.replace(fault, at_ns=0, **changes)  # type: ignore[no-any-return]  # of the same type


def machine_of(
    test: ServiceTest, values: Mapping[str, Any], *, suffix: str = "", **attributes: Any
) -> type[ServiceMachine]:
    """Return the machine of a test. `values` are arguments that are not drawn.

    Raises:
        InputError: If an argument has no value, or the system cannot be built.
        UnavailableError: If the server of a preset is not installed.
    """
    function = test.function
    for name, parameter in list(inspect.signature(function).parameters.items())[1:]:
        if name not in values and name not in test.strategies and parameter.default is parameter.empty:
            raise ArgumentError(f"{function.__name__}({name})", "has no strategy, and only pytest has fixtures")
    arguments = {**test.strategies, **{name: st.just(value) for name, value in values.items()}}
    members = {
        "__module__": function.__module__,
        "name": test.bound_name() + suffix,
        "scenarios": scenarios_of(test, arguments),
    }
    machine: Any = type(function.__name__, (ServiceMachine,), members | attributes)
    if _hypothesis.SETTINGS in test.decorators:
        machine.TestCase.settings = test.decorators[_hypothesis.SETTINGS]
    for name in (_hypothesis.SEED, _hypothesis.REPRODUCE_FAILURE):
        if name in test.decorators:
            setattr(machine, name, test.decorators[name])
    return machine  # type: ignore[no-any-return]  # built above


def machine_for_sweep(test: ServiceTest) -> type[ServiceMachine]:
    """Return the machine of a test without fixtures. A sweep runs no `@example`, and reports that as a missed goal."""
    return machine_of(test, {}, _skips_examples=bool(test.decorators.get(_hypothesis.EXAMPLES)))


def run_test(test: ServiceTest, fixed: Mapping[str, Any]) -> None:
    """Search for a failure with the arguments of each `@example`, then with drawn ones. `fixed` has those from pytest.

    Raises:
        PropertyFailedError: If an example fails.
        InputError: If an `@example` does not fit the strategies.
    """
    __tracebackhide__ = True
    drawn = [name for name in inspect.signature(test.function).parameters if name in test.strategies]
    for number, example in enumerate(reversed(test.decorators.get(_hypothesis.EXAMPLES, ())), 1):
        values = dict(zip(drawn, example.args, strict=False)) | example.kwargs
        if sorted(values) != sorted(drawn) or len(example.args) > len(drawn) or example.raises:
            rule = f"must have a value for each strategy ({', '.join(drawn)}), and no `xfail`"
            raise ArgumentError(f"{test.function.__name__}: @example", rule)
        machine = machine_of(test, {**fixed, **values}, suffix=f"_example_{number}", _needs_effects=False)
        machine.max_examples = min(machine.max_examples, _EXPLICIT_EXAMPLES)
        run_state_machine_as_test(machine)
    run_state_machine_as_test(machine_of(test, fixed))
