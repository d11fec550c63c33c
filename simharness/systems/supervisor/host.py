"""Run a supervised job inside the simulation engine, as a peer of kind `supervisor`.

One host wraps a whole `World`, with its supervisors, batch scheduler, operator and faults. The
world chooses its own interleaving, so its pending calls are not in the engine's event queue.
Instead, the host keeps a single timer and performs one world step each time it fires.

The host forwards the world's trace records as events. The last is `SupervisorSettled` or
`SupervisorViolation`, which `assertions.py` turns into a verdict.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
import orjson

from simharness.errors import EngineAbort
from simharness.extension import ConfigError, Kind, PeerFacts, Validated, Wire
from simharness.host import Action, Halt, Host, HostContext, HostMessage, RecordEvent, ScheduleTimer, TimerFired
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.world.fault_modes import KINDS
from simharness.systems.supervisor.world.invariants import Violation
from simharness.systems.supervisor.world.params import WorldProfile, draw
from simharness.systems.supervisor.world.schedule import read
from simharness.systems.supervisor.world.schedule_source import JOB, Draws, ReplayedSchedule
from simharness.systems.supervisor.world.trace import RecordingChecker
from simharness.systems.supervisor.world.world import World

_STEP_TIMER: Final = 1
_NO_ACTIONS: Final[tuple[Action, ...]] = ()


class NoMessages:
    """The codec of a kind without messages."""

    def encode(self, message: Any) -> Wire:
        """Refuse: nothing is ever sent."""
        raise EngineAbort(rule="supervisor-has-no-messages", detail=f"{type(message).__name__} was to be sent")

    def decode(self, wire: Wire) -> Any:
        """Refuse: nothing is ever received.

        Raises:
            ValueError: Always.
        """
        raise ValueError(f"a supervisor's world takes no message, and {wire.tag} is one")

    def frame_overhead(self, tag: str) -> int:
        """Return 0."""
        del tag
        return 0


class SupervisorHost:
    """Adapts a `World` to the `Host` protocol.

    The first `tick` builds the world. From then on, exactly one timer is pending until the host
    halts.
    """

    kind_tag = "supervisor"

    def __init__(self, context: HostContext) -> None:
        self.id = context.host_id
        config = dict(context.config)
        schedule = config.pop("schedule", None)
        bugs = config.pop("bugs", ())
        draws = Draws(context.rng)
        self._draws = draws
        self._profile = draw(draws, None, config)
        self._replay = None if schedule is None else ReplayedSchedule(read(schedule))
        self._bugs = frozenset(map(SupervisorBug, bugs))
        self._world: World | None = None
        self._start_ns = 0
        """The engine time of the first tick, which is time 0 in the world."""
        self._halted = False

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Build the world at the first tick; later ones change nothing."""
        if self._world is not None:
            return _NO_ACTIONS
        self._start_ns = now_ns
        world = self._world = World(self._draws, self._profile, schedule=self._replay, bugs=self._bugs, record=True)
        assert isinstance(world.checker, RecordingChecker)
        return [*map(RecordEvent, world.checker.take()), self._next_step_timer(world, now_ns)]

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Perform one step, and then either set the timer for the next step or halt."""
        world = self._world
        if not isinstance(message, TimerFired) or world is None:
            detail = f"{type(message).__name__} reached the world of a job, which takes timers only"
            raise EngineAbort(rule="supervisor-has-no-messages", detail=detail, host_id=self.id, at_ns=now_ns)
        if self._halted:
            return _NO_ACTIONS
        assert isinstance(world.checker, RecordingChecker)
        try:
            world.advance(now_ns - self._start_ns)
            records = world.act()
        except Violation as violation:
            world.checker.note("SupervisorViolation", invariant=violation.invariant, message=violation.message)
            return self._halt(world.checker)
        if world.done:
            world.checker.note(
                "SupervisorSettled",
                steps=world.quiet_steps,
                tampered=world.ledger.tampered,
                trace_hash=world.trace_hash(),
            )
            return [*map(RecordEvent, records), *self._halt(world.checker)]
        return [*map(RecordEvent, records), self._next_step_timer(world, now_ns)]

    def snapshot(self) -> bytes:
        """Return the world's state as JSON, or an empty object before the first tick."""
        return orjson.dumps({} if self._world is None else self._world.snapshot())

    def trace_hash(self) -> str:
        """Return the trace hash so far; empty before the first tick."""
        return "" if self._world is None else self._world.trace_hash()

    def _next_step_timer(self, world: World, now_ns: int) -> ScheduleTimer:
        return ScheduleTimer(now_ns + world.next_dt(), _STEP_TIMER)

    def _halt(self, checker: RecordingChecker) -> list[Action]:
        self._halted = True
        return [*map(RecordEvent, checker.take()), Halt()]


def _config_fields() -> list[tuple[str, Any, None]]:
    """Return the (name, type, default) of each `kind_config` field. All of them are optional."""
    types: dict[str, Any] = {field.name: field.type for field in msgspec.structs.fields(WorldProfile)}
    types["bugs"] = list[SupervisorBug]
    types["schedule"] = list[str]
    return [(name, field_type | None, None) for name, field_type in types.items()]


class SupervisorKind(Kind):
    """The host kind `supervisor`.

    Its `kind_config` takes `bugs`, `schedule` and any field of `WorldProfile`. It accepts none of
    the engine's faults, because the world injects its own.
    """

    Config = msgspec.defstruct(
        "SupervisorTable",
        _config_fields(),
        rename={field.name: field.encode_name for field in msgspec.structs.fields(WorldProfile)},
    )
    kind_tag = "supervisor"
    initial_state = "fresh"
    records_halt = True
    initial_states = ("fresh",)
    codec = NoMessages()
    accepts = ()

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check a `kind_config`. Missing fields get no defaults, since the seed draws them."""
        validated = Validated.of(config, _config_errors(config))
        if facts.id == JOB:
            return validated
        error = ConfigError("id", f'the peer of a supervisor scenario is called "{JOB}"')
        return Validated(validated.config, (error, *validated.errors))

    def new(self, context: HostContext) -> Host:
        """Build one instance."""
        return SupervisorHost(context)


def _config_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a (field, message) pair for each mistake that the field types cannot catch."""
    for index, kind in enumerate(config.get("kinds", ())):
        if kind not in KINDS:
            yield f"kinds[{index}]", f"unknown fault kind {kind!r}; choose from {', '.join(KINDS)}"
    if config.get("tamper", "none") != "none" and config.get("store") != "file":
        yield "tamper", 'needs store = "file": a record in memory cannot be tampered with'
    for index, entry in enumerate(config.get("schedule", ())):
        try:
            read([entry])
        except ValueError as error:
            yield f"schedule[{index}]", str(error)


KIND: Final = SupervisorKind()
