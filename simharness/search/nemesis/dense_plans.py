"""Draw the plan of a workload, whose window is long enough for many changes of leader.

It differs from the plans of `plans.py` in five ways:

- It draws new kinds every few incidents.
- Most incidents follow an outage of the leader that has lasted until its successor took over.
- It usually has *noise*: a second series of short faults that leave the members running and connected.
- It has the workload's operator actions, and aims faults at rare moments; see `action_plans.py`.
- Its background lasts for the whole window, and may be a long outage.
"""

from collections.abc import Iterator, Sequence
from itertools import cycle, islice
from typing import Final

from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import POOL, seeds
from simharness.search.nemesis.action_plans import draw_action_plan, draw_aim, draw_lone_actions
from simharness.search.nemesis.plans import (
    MAX_KINDS,
    Cue,
    Incident,
    Plan,
    Role,
    Step,
    Window,
    draw_at_least,
    draw_incident,
    draw_kinds,
    draw_power_limit,
    draw_series,
    is_outage,
)
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.support.units import NS_PER_MS

_SERIES_LENGTH: Final = 6
"""How many incidents of a dense plan share their kinds."""
_HAS_FAILOVER: Final = (False, True, True)
"""Whether an incident of a dense plan follows a change of leader. Most bugs need one, and overlapping faults prevent it."""
_HITS_SUCCESSOR: Final = (False, True)
_FAILOVER_PERCENT: Final = 70
"""About this share of the leader's outage passes until it has a successor."""
_MILD_DELAYS_MS: Final = (20, 50, 100)
_HAS_NOISE: Final = (True, True, True, False)
_NOISE_LENGTH_MS: Final = 500
_NOISE_INCIDENTS: Final = 24
_HAS_LONE_ACTIONS: Final = (True, True, False)


def draw_dense_plan(draws: Draws, window: Window) -> Plan:
    """Draw several series of incidents, and the noise. The due kinds join the first series, or else make the noise."""
    if window.is_quiet and (outage := _draw_long_outage(draws, window)):
        return Plan(outage, start_ms=0, incidents=())
    outage_kinds = [kind for kind in window.fault_kinds if is_outage(kind)]
    if window.due_action and outage_kinds and window.allowed.events == ():
        return draw_action_plan(draws, outage_kinds, window)
    main_kinds = [kind for kind in window.fault_kinds if not is_noise(kind)] or window.fault_kinds
    noise_kinds = [kind for kind in window.due_kinds if kind not in main_kinds]
    incidents = _draw_main_series(draws, main_kinds, window) if main_kinds else []

    noise_count = _NOISE_INCIDENTS if draws.pick(_HAS_NOISE) else len(noise_kinds)
    noise = [_draw_noise(draws, kind, window) for kind in islice(cycle(noise_kinds), noise_count)]
    start_ms = min(window.failover_ms, window.work_ns // NS_PER_MS) * draws.pick(range(POOL)) // (4 * POOL)
    background = (*_draw_mild_background(draws, window), *_draw_long_outage(draws, window))
    plan = Plan(background, start_ms, tuple(incidents), tuple(noise), draw_power_limit(draws, window))
    if window.actions and (window.due_action or not incidents or draws.pick(_HAS_LONE_ACTIONS)):
        plan = plan._replace(actions=tuple(draw_lone_actions(draws, window)))
    return plan._replace(awaits_agreement=not window.long_outage_ms and draws.pick((False, True)))


def _draw_main_series(draws: Draws, main_kinds: Sequence[str], window: Window) -> list[Incident]:
    due_kinds = [kind for kind in window.due_kinds if kind in main_kinds]
    # All faults of a single server hit the same peer, where a restart would crowd out the due kinds.
    incidents = [draw_incident(draws, [kind], window) for kind in due_kinds if window.has_one_server]
    incidents = [incident._replace(min_length_ms=window.failover_ms) for incident in incidents]
    # An incident seldom takes less than half a failover, so these fill the window.
    while len(incidents) * window.failover_ms * NS_PER_MS < 2 * window.work_ns:
        kinds = [*dict.fromkeys((*due_kinds, *draw_kinds(draws, main_kinds, window)))][:MAX_KINDS]
        due_kinds = []
        for incident in islice(cycle(draw_series(draws, kinds, window)), _SERIES_LENGTH):
            drawn = _draw_failover(draws, kinds, incident, window) if draws.pick(_HAS_FAILOVER) else [incident]
            # Even a short fault can start an election, which needs time to end.
            incidents += [draw_aim(draws, each)._replace(min_length_ms=window.failover_ms) for each in drawn]
    return incidents


def _draw_noise(draws: Draws, kind: str, window: Window) -> Incident:
    """Draw a short fault that does not wait for the system, so that it can also hit an election."""
    incident = draw_incident(draws, [kind], window)
    (step,) = incident.steps
    return incident._replace(
        cue=incident.cue if window.allowed.events != () else draws.pick((Cue.MESSAGE, Cue.TIME)),
        steps=(step._replace(duration_ms=draw_at_least(draws, window.allowed.duration_ms, 0)),),
        min_length_ms=_NOISE_LENGTH_MS,
    )


def _draw_failover(draws: Draws, kinds: Sequence[str], sequel: Incident, window: Window) -> list[Incident]:
    """Return an outage of the leader that outlasts a failover, and then `sequel`, which lets that failover end."""
    outage_kinds = [kind for kind in kinds if is_outage(kind)]
    if not outage_kinds or window.has_one_server:
        return [sequel]
    outage = draw_incident(draws, [draws.pick(outage_kinds)], window)
    (step,) = outage.steps
    durations = window.allowed.down_ms if fault_class(step.kind).is_reboot else window.allowed.duration_ms
    step = step._replace(role=Role.LEADER, duration_ms=draw_at_least(draws, durations, window.failover_ms + 1))
    if window.allowed.events == ():
        sequel = sequel._replace(cue=Cue.LEADER_CHANGE) if draws.pick(_HITS_SUCCESSOR) else sequel
    return [outage._replace(steps=(step,)), sequel._replace(gap_percent=max(_FAILOVER_PERCENT, sequel.gap_percent))]


def is_noise(kind: str) -> bool:
    """Tell whether a kind leaves the members running and connected, and is seldom the cause of a failure."""
    return fault_class(kind).plan_weight == 1 and not is_outage(kind)


def _draw_mild_background(draws: Draws, window: Window) -> Iterator[Step]:
    """Draw background faults that last for a whole dense window, and so must let the system work."""
    duration_ms = window.background_ms
    for kind in window.allowed.kinds:
        if fault_class(kind).is_background and draws.pick((False, False, True)):
            role = draws.pick((Role.ALL, Role.LEADER, Role.FOLLOWER))
            yield Step(kind, role, 0, duration_ms, draws(seeds()), max_delay_ms=draws.pick(_MILD_DELAYS_MS))


def _draw_long_outage(draws: Draws, window: Window) -> tuple[Step, ...]:
    kinds = [kind for kind in window.fault_kinds if is_outage(kind)]
    if not (window.long_outage_ms and kinds) or window.allowed.events:
        return ()
    role = draws.pick((Role.LEADER, Role.FOLLOWER, Role.MINORITY))
    if window.is_quiet and window.expendable:
        role = Role.EXPENDABLE
    kind = draw_kinds(draws, kinds, window)[0]
    limit_ms = window.max_down_ms if fault_class(kind).is_reboot else window.max_duration_ms
    return (Step(kind, role, 0, min(limit_ms, window.long_outage_ms), draws(seeds())),)
