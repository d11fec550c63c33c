"""Draw the incidents of a dense plan that have an operator action, or that aim at a rare moment.

The code behind an action, a restart or an election runs seldom, and for a short time. A fault at a random time
hardly ever meets it. So these incidents put a crash, a pause or a cut 1 to 300 ms after such a moment.
"""

from collections.abc import Sequence
from typing import Final

from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import seeds
from simharness.search.nemesis.plans import Cue, Incident, Role, Step, Window, draw_at_least, draw_incident

AIMED_DELAYS_MS: Final = (1, 3, 10, 20, 30, 50, 70, 100, 140, 200, 300)
"""Roughly a log scale. The shortest delays are rarer, because a request takes a few milliseconds to arrive."""
_ROLES: Final = (Role.LEADER, Role.FOLLOWER, Role.FOLLOWER)
_ROLES_OF_FAULT: Final = (Role.PREVIOUS, Role.PREVIOUS, Role.PREVIOUS, Role.FOLLOWER, Role.LEADER, Role.ALL)
_SERIES_LENGTH: Final = 8
_SERIES_GAP_MS: Final = 500
_LONE_GAP_MS: Final = 2_000
_LONE_ACTIONS: Final = 12


def draw_action_series(draws: Draws, name: str, outage_kinds: Sequence[str], window: Window) -> list[Incident]:
    """Draw incidents that combine one action with one kind of outage. They all have the same shape."""
    kind = draws.pick(outage_kinds)
    draw_shape = draws.pick((_draw_fault_in_action, _draw_fault_after_action, _draw_action_in_fault))
    return [incident for _ in range(_SERIES_LENGTH) for incident in draw_shape(draws, name, kind, window)]


def draw_lone_actions(draws: Draws, window: Window) -> list[Incident]:
    """Draw a track of actions that do not wait for faults, and so meet them at any point."""
    names = draws.shuffled(list(window.actions))[: draws.pick((1, 2, len(window.actions)))]
    steps = [_draw_action(draws, draws.pick(names), window) for _ in range(_LONE_ACTIONS)]
    return [Incident(draws.pick((30, 100, 200)), Cue.TIME, 0, (step,), _LONE_GAP_MS) for step in steps]


def draw_aim(draws: Draws, incident: Incident) -> Incident:
    """Let an incident that waits for a restart or a new leader begin at one of the aimed delays."""
    if incident.cue not in (Cue.RESTART, Cue.LEADER_CHANGE):
        return incident
    shift_ms = draws.pick(AIMED_DELAYS_MS) - incident.steps[0].delay_ms
    return incident._replace(steps=tuple([step._replace(delay_ms=step.delay_ms + shift_ms) for step in incident.steps]))


def _draw_action(draws: Draws, name: str, window: Window) -> Step:
    action = window.actions[name]
    duration_ms = 0 if action.with_duration(1) == action else draws(window.allowed.duration_ms)
    return Step(action.kind, draws.pick(_ROLES), 0, duration_ms, draws(seeds()), action=name)


def _draw_aimed_fault(draws: Draws, kind: str, window: Window) -> Step:
    """Draw a fault that is short, so that many fit into the window."""
    (step,) = draw_incident(draws, [kind], window).steps
    duration_ms = min(step.duration_ms, draws.pick((step.duration_ms, draw_at_least(draws, window.allowed.down_ms, 0))))
    return step._replace(
        role=draws.pick(_ROLES_OF_FAULT), delay_ms=draws.pick(AIMED_DELAYS_MS), duration_ms=duration_ms
    )


def _incident(draws: Draws, *steps: Step, cue: Cue = Cue.TIME) -> Incident:
    return Incident(draws.pick((100, 130, 200)), cue, 0, steps, _SERIES_GAP_MS)


def _draw_fault_in_action(draws: Draws, name: str, kind: str, window: Window) -> list[Incident]:
    return [_incident(draws, _draw_action(draws, name, window), _draw_aimed_fault(draws, kind, window))]


def _draw_fault_after_action(draws: Draws, name: str, kind: str, window: Window) -> list[Incident]:
    action = _incident(draws, _draw_action(draws, name, window))
    return [action, _incident(draws, _draw_aimed_fault(draws, kind, window), cue=Cue.ACTION)]


def _draw_action_in_fault(draws: Draws, name: str, kind: str, window: Window) -> list[Incident]:
    (fault,) = draw_incident(draws, [kind], window).steps
    fault = fault._replace(role=draws.pick(_ROLES), delay_ms=0)
    action = _draw_action(draws, name, window)
    role = draws.pick((Role.PREVIOUS, action.role))
    delay_ms = draws.pick((draws.pick(AIMED_DELAYS_MS), fault.duration_ms // 2))
    return [_incident(draws, fault, action._replace(role=role, delay_ms=delay_ms))]
