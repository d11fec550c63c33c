"""Draw a plan: a short list of related faults, which `nemesis.py` carries out.

Independent faults rarely break a replicated system. They seldom hit the same member at the same
time, and the system recovers between them. A plan therefore has few fault kinds, and its faults
depend on each other and on the run.

A *step* has a fault kind, a target and a duration. Steps that overlap form an *incident*, which begins
at a `Cue`, such as a change of leader. A target is a `Role`, such as the leader. Cues and roles are
resolved only during the run. For example, this plan has two incidents:

    cue            kind        role      duration
    TIME           partition   LEADER    3 s        isolate the leader,
                   peer_pause  PREVIOUS  3 s        pause it meanwhile,
    LEADER_CHANGE  restart     ACTOR     100 ms     and restart its successor

A *window* is the part of a run in which faults are allowed: an example of a property until its quiet
phase, or one `world.faults` block. A plan is repeated until its window ends.

The window of a workload is long, and *dense*; see `dense_plans.py`.

In the tuples of choices below, a value is repeated to make it more likely. `python -m tests.benchmarks.plan_hits`
measures those weights.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from types import MappingProxyType
from typing import Final, NamedTuple

from simharness.search.draws._hypothesis import Draws, draw_seeded
from simharness.search.draws.numbers import POOL, seeds
from simharness.search.faults.allowed import Faults, Ints
from simharness.search.faults.state import FaultState
from simharness.search.nemesis.minority import Minority
from simharness.simulator.plugins.fault_classes import ENDS, fault_class
from simharness.simulator.scenario.faults.network import Cut
from simharness.simulator.scenario.faults.peers import PeerPause
from simharness.simulator.scenario.mutations import PeerMutation
from simharness.support.units import NS_PER_MS, U63_MAX


class Role(Enum):
    """The peers that a step hits."""

    ANY_PEER = auto()
    """One peer that faults may hit, even a client."""
    LEADER = auto()
    FOLLOWER = auto()
    MINORITY = auto()
    """The largest minority. It includes the leader in half of the draws."""
    MAJORITY = auto()
    """The smallest majority. It includes the leader in half of the draws."""
    ALL = auto()
    PREVIOUS = auto()
    """The target of the previous step."""
    OTHER = auto()
    """A member that no earlier step of the incident has hit."""
    EXPENDABLE = auto()
    """The peers without which the test claims to stay available."""
    ACTOR = auto()
    """The peer that gave the cue: it sent the message, recorded the event, restarted or became the leader."""
    RECEIVER = auto()
    """The receiver of the message that gave the cue."""


class Cue(Enum):
    """What an incident waits for."""

    TIME = auto()
    """No event: the incident begins as soon as its gap is over."""
    MESSAGE = auto()
    """A message of a rare kind, such as a vote."""
    REPLY = auto()
    """A reply to a client, which may acknowledge a write that is not durable yet."""
    LEADER_CHANGE = auto()
    RESTART = auto()
    """A peer is back, and has yet to recover."""
    WRITE = auto()
    """A workload's write has succeeded."""
    ACTION_BEGUN = auto()
    """An operator action has connected to its member."""
    ACTION_DONE = auto()
    ACTION_REFUSED = auto()
    """No incident waits for this. It cancels a fault that would be aimed at the action."""
    EVENT = auto()
    """An event that the test has named with `sim.after_events`."""
    WORK = auto()
    """A millisecond in which a property's only peer has run; see `fault_timing.py`."""


class Step(NamedTuple):
    """One fault of a plan."""

    kind: str
    role: Role
    delay_ms: int
    """From the cue to the fault."""
    duration_ms: int
    seed: int
    """Seeds the choices that depend on the run, such as which follower is hit. Repetitions make the same choices."""
    max_delay_ms: int = 0
    """If set, a limit on the delays that the fault causes, such as that of each sync."""
    action: str = ""
    """If set, the step is this entry of `Window.actions`."""


class Incident(NamedTuple):
    """Steps that follow one cue."""

    gap_percent: int
    """The time from the start of the previous incident's last step until this incident waits for its cue.

    It is a percentage of that incident's longest duration, so below 100 the two may overlap.
    """
    cue: Cue
    skipped_cues: int
    """How many occurrences of the cue it lets pass."""
    steps: tuple[Step, ...]
    """In the order in which they begin."""
    min_length_ms: int = 0
    """Replaces the longest duration in the next incident's gap, if it is longer."""


class Plan(NamedTuple):
    """The faults of one window."""

    background: tuple[Step, ...]
    """Faults such as stalls, from the start of the window. They lengthen the moments in which the other steps do harm.

    A long outage belongs here too, so that further faults come while it lasts.
    """
    start_ms: int
    """When the first incident begins to wait for its cue, counted from the start of the window."""
    incidents: tuple[Incident, ...]
    noise: tuple[Incident, ...] = ()
    """A second series, which runs beside `incidents`."""
    keeps_power_of_majority: bool = False
    """Whether only a minority may lose unsynced data. Otherwise the bug of a total power cut could hide the others."""
    actions: tuple[Incident, ...] = ()
    """A third series, of operator actions."""
    awaits_agreement: bool = False
    """Whether it rests after an outage until the members agree on their leaders. Further faults might repair a lasting split."""
    is_repeated: bool = True
    """If not, it ends after as many steps as it has `incidents`."""


class Window(NamedTuple):
    """A period in which faults are allowed, and its limits."""

    allowed: Faults
    allowed_ends: tuple[str, ...] | None
    """The kinds that may end a fault; None for all. In a property without `Heal`, a cut stays."""
    state: FaultState
    """Knows the peers that faults may hit."""
    start_ns: int
    work_ns: int
    """How long the system is expected to have work, if no fault delays it."""
    last_ns: int
    """No fault begins at this time or later."""
    max_steps: int
    """The limit on the steps of all repetitions of the plan."""
    has_listed_faults: bool
    """Whether most examples try a list of single faults. No list has background faults, so plans then have more.

    Such a system is no cluster, so its plans also give each kind the same weight.
    """
    due_kinds: tuple[str, ...] = ()
    """The kinds whose turn it is, because the search has tried them least."""
    message_sites: int = 0
    """With listed faults: how many different messages the window had without faults. Incidents are spread over those."""
    failover_ms: int = 0
    """If the window is dense: how long the system takes to replace its leader. Otherwise 0."""
    long_outage_ms: int = 0
    """The duration of an outage in the background, or 0 for none."""
    max_duration_ms: int = 0
    max_down_ms: int = 0
    """If the window is dense: the highest `duration_ms` and `down_ms` that the test allows."""
    last_end_ns: int = U63_MAX
    """Longer incidents are shortened to end at this time, so that the run does not go on idle."""
    has_one_server: bool = False
    """Whether the window is dense, and its clients talk to a single server."""
    corrupted: Minority = Minority({})
    """Limits the peers whose files are corrupted. The windows of a run share it, because the damage stays."""
    services_with_power_loss: Mapping[str, str] = MappingProxyType({})
    """The service of each peer that loses unsynced data in a restart."""
    actions: Mapping[str, PeerMutation] = MappingProxyType({})
    """If the window is dense: a fault for each operator action, without its time and its peer."""
    due_action: str = ""
    """If set, the window gets an action plan, which begins with this action."""
    operated: tuple[str, ...] = ()
    """The peers at which actions run."""
    outdated: tuple[str, ...] = ()
    """The peers that can be upgraded."""
    is_quiet: bool = False
    """Whether the long outage is the only fault."""
    expendable: tuple[str, ...] = ()
    """As in `Role`."""

    @property
    def background_ms(self) -> int:
        """The duration of a fault that lasts for the whole work, as far as the limit allows."""
        return min(self.work_ns // NS_PER_MS, self.max_duration_ms)

    @property
    def fault_kinds(self) -> list[str]:
        """The allowed kinds, without those of repairs."""
        return [kind for kind in dict.fromkeys(self.allowed.kinds) if kind not in ENDS]


MAX_KINDS: Final = 3
_KIND_COUNTS: Final = (1, 2, 2, MAX_KINDS)
"""Few kinds per example make it likely that two particular faults meet (swarm testing, Groce et al. 2012)."""
_FURTHER_INCIDENTS: Final = (0, 5, 5)
"""Some bugs need the same incident many times. The others are found sooner if the incidents differ."""
_HAS_KIND: Final = (True, True, True, False)
"""Whether a further incident has a step of one of the plan's kinds. The first incident has them all."""

_GAP_PERCENT: Final = (5, 5, 30, 100, 100, 200)
_CUES: Final = (*(Cue.MESSAGE,) * 5, Cue.TIME, Cue.TIME, Cue.REPLY, Cue.LEADER_CHANGE, Cue.RESTART)
_DENSE_CUES: Final = (*_CUES, Cue.REPLY, Cue.REPLY)
"""A workload has few listed faults, which would otherwise hit its replies."""
_CUES_OF_ONE_SERVER: Final = (*(Cue.REPLY,) * 5, Cue.MESSAGE, Cue.TIME, Cue.RESTART)
_CUES_OF_REQUESTS: Final = (*(Cue.MESSAGE,) * 8, Cue.TIME, Cue.RESTART)
"""These messages include the replies."""
_SKIPPED_CUES: Final = (0, 0, 0, 1, 2, 3)
_SHARES_OF_SITES: Final = (1, 2, 4)
"""With `message_sites`, an incident skips up to all, half or a quarter of that many messages."""
_ROLES: Final = (
    *(Role.LEADER,) * 6,
    Role.FOLLOWER,
    Role.FOLLOWER,
    Role.ANY_PEER,
    Role.MINORITY,
    Role.MAJORITY,
    Role.ALL,
)
_COUNTERPARTS: Final = {Role.ACTOR: Role.RECEIVER, Role.RECEIVER: Role.ACTOR, Role.LEADER: Role.FOLLOWER}
_DELAYS_MS: Final = (0, 0, 0, 0, 0, 3, 30, 100, 300)
"""Most faults strike while their message is in flight. Longer delays let replies through, or hit work that sends no messages."""
_CANDIDATES: Final = 3
"""How many durations are drawn in order to choose the most suitable one."""
_DUE_GAP_PERCENT: Final = 30
"""The incidents of due kinds follow each other closely, so that they all fit into the window."""


def draw_plan(draws: Draws, window: Window) -> Plan:
    """Draw the plan of a window that is not dense. It must allow a fault."""
    incidents = _draw_due_incidents(draws, window)
    incidents = incidents or draw_series(draws, draw_kinds(draws, window.fault_kinds, window), window)
    # Begin in the first quarter of the work, so that the system has something left to do afterwards.
    start_ms = window.work_ns // NS_PER_MS * draws.pick(range(POOL)) // (4 * POOL)
    if window.message_sites and incidents[0].cue is Cue.MESSAGE:
        start_ms = 0  # it counts the messages from the first one, or too few might be left
    background = _draw_background(draws, window)
    return Plan(background, start_ms, tuple(incidents), keeps_power_of_majority=draw_power_limit(draws, window))


def is_outage(kind: str) -> bool:
    """Tell whether a fault of this kind cuts a peer off, or halts it."""
    return fault_class(kind).halts_peer or issubclass(fault_class(kind), Cut)


def draw_power_limit(draws: Draws, window: Window) -> bool:
    """Draw `Plan.keeps_power_of_majority`."""
    return len(window.services_with_power_loss) > 1 and draws.pick((False, True))


def _draw_due_incidents(draws: Draws, window: Window) -> list[Incident]:
    """Draw incidents that have each due kind once."""
    kinds = draws.shuffled(window.due_kinds)
    if window.message_sites:  # most requests have one target, where a crash would hide the other faults of an incident
        return [draw_incident(draws, [kind], window)._replace(gap_percent=0) for kind in kinds]
    groups = [kinds[first : first + MAX_KINDS] for first in range(0, len(kinds), MAX_KINDS)]
    incidents = [draw_incident(draws, group, window) for group in groups]
    if len(incidents) > 1:
        return [incident._replace(gap_percent=_DUE_GAP_PERCENT) for incident in incidents]
    return incidents


def draw_series(draws: Draws, kinds: Sequence[str], window: Window) -> list[Incident]:
    """Draw one incident with all these kinds, and often further incidents with some of them."""
    incidents = [draw_incident(draws, kinds, window)]
    for _ in range(draws.pick(_FURTHER_INCIDENTS)):
        some_kinds = [kind for kind in kinds if draws.pick(_HAS_KIND)]
        incidents.append(draw_incident(draws, some_kinds or kinds, window))
    return incidents


def draw_at_least(draws: Draws, durations: Ints, least_ms: int) -> int:
    """Return the shortest of a few durations that is long enough, or else the longest."""
    candidates = sorted([draws(durations) for _ in range(_CANDIDATES)])
    return next((ms for ms in candidates if ms >= least_ms), candidates[-1])


def _weight_of(kind: str, window: Window) -> int:
    only_delays_clients = window.has_one_server and issubclass(fault_class(kind), Cut | PeerPause)
    return 1 if window.has_listed_faults or only_delays_clients else fault_class(kind).plan_weight


def draw_kinds(draws: Draws, kinds: Sequence[str], window: Window) -> list[str]:
    """Draw a few different kinds."""
    candidates = [kind for kind in kinds for _ in range(_weight_of(kind, window))]
    chosen = []
    for _ in range(draws.pick([count for count in _KIND_COUNTS if count <= len(kinds)])):
        chosen.append(draws.pick(candidates))
        candidates = [kind for kind in candidates if kind not in chosen]
    return chosen


def draw_incident(draws: Draws, kinds: Sequence[str], window: Window) -> Incident:
    """Draw an incident with one step of each kind."""
    allowed = window.allowed
    cue = draws.pick(_cues_of(window))
    if allowed.events != ():  # the test has chosen its own cues, or has turned them off
        cue = Cue.EVENT if allowed.events else Cue.TIME
    # Faults that must overlap need similar durations, so most steps share one.
    shared_ms = draws(allowed.duration_ms)
    steps: list[Step] = []
    delays_ms = sorted([draws.pick(_DELAYS_MS) for _ in kinds])
    for kind, delay_ms in zip(draws.shuffled(kinds), delays_ms, strict=True):
        if fault_class(kind).is_reboot:
            # Keep it short, so that the peer is back while the others still rely on its promises.
            duration_ms = min([draws(allowed.down_ms) for _ in range(_CANDIDATES)])
        else:
            duration_ms = draws.pick((shared_ms, shared_ms, shared_ms, draws(allowed.duration_ms)))
        role = _draw_role(draws, cue, kind, steps[-1] if steps else None)
        steps.append(Step(kind, role, delay_ms, duration_ms, draws(seeds())))
    return Incident(draws.pick(_GAP_PERCENT), cue, _draw_skipped_cues(draws, cue, window), tuple(steps))


def _draw_skipped_cues(draws: Draws, cue: Cue, window: Window) -> int:
    if cue is Cue.MESSAGE and window.message_sites:
        return window.message_sites * draws.pick(range(POOL)) // (POOL * draws.pick(_SHARES_OF_SITES))
    return draws.pick(_SKIPPED_CUES)


def _cues_of(window: Window) -> Sequence[Cue]:
    if window.message_sites:
        return _CUES_OF_REQUESTS
    if window.has_one_server:
        return _CUES_OF_ONE_SERVER
    return _DENSE_CUES if window.failover_ms else _CUES


def _draw_role(draws: Draws, cue: Cue, kind: str, previous: Step | None) -> Role:
    """Draw the target of a step. `previous` is the step before it in its incident."""
    role = draws.pick(_ROLES)
    if previous is None:
        if cue is Cue.TIME:
            return draws.pick((role, role, role, Role.PREVIOUS))
        if cue is Cue.MESSAGE:
            return draws.pick((Role.ACTOR, Role.RECEIVER))
        return draws.pick((Role.ACTOR, Role.ACTOR, role))
    if fault_class(kind).halts_peer and fault_class(previous.kind).halts_peer:
        # On one peer, the second fault would only replace the first.
        return _COUNTERPARTS.get(previous.role, Role.LEADER)
    if cue is Cue.MESSAGE:
        return draws.pick((Role.PREVIOUS, _COUNTERPARTS.get(previous.role, role)))
    return draws.pick((Role.PREVIOUS, Role.PREVIOUS, Role.PREVIOUS, role))


def _draw_background(draws: Draws, window: Window) -> tuple[Step, ...]:
    chances = (False, True, True) if window.has_listed_faults else (*(False,) * 7, True)
    work_ms = window.work_ns // NS_PER_MS
    steps = []
    for kind in window.allowed.kinds:
        if fault_class(kind).is_background and draws.pick(chances):
            # It should last as long as the work, and not much longer.
            duration_ms = draw_at_least(draws, window.allowed.duration_ms, work_ms)
            steps.append(Step(kind, draws.pick((Role.ANY_PEER, Role.LEADER)), 0, duration_ms, draws(seeds())))
    return tuple(steps)


def kinds_of_turn(kinds: Sequence[str], turn: int, seed: int, *, by_weight: bool) -> tuple[str, ...]:
    """Deal the kinds to successive plans. With `by_weight`, the likeliest are dealt first, so that each plan gets one.

    Each round of each search shuffles anew. Otherwise short searches would all leave out the same kinds.
    """
    turns = turns_per_round(kinds)
    deck = draw_seeded(lambda draws: draws.shuffled(kinds), f"{seed} round {turn // turns}")
    assert deck is not None
    if by_weight:
        deck.sort(key=lambda kind: -fault_class(kind).plan_weight)
    return tuple(deck[turn % turns :: turns])


def turns_per_round(kinds: Sequence[str]) -> int:
    """Return how many plans it takes to try each kind."""
    return (len(kinds) + MAX_KINDS - 1) // MAX_KINDS
