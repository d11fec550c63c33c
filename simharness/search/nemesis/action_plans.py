"""Draw the parts of a dense plan that have an operator action, or that aim at a rare moment.

The code behind an action, a restart or an election runs seldom, and for a short time. A fault at a random time
hardly ever meets it. So these incidents put a crash, a pause or a cut 1 to 300 ms after such a moment.

Amid the faults of an ordinary plan, most actions fail. An *action plan* therefore has no other faults, and each of its
incidents waits until the system serves again.

A sync takes no time, so no fault could come between two file changes of an action. Some action plans therefore make
all disks slow, and have only crashes.
"""

from collections.abc import Sequence
from itertools import cycle, islice
from typing import Final

from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import seeds
from simharness.search.nemesis.plans import (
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
)
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.faults.disks import DiskFault
from simharness.simulator.scenario.faults.peers import ProcessExit, Restart

AIMED_DELAYS_MS: Final = (1, 3, 10, 20, 30, 50, 70, 100, 140, 200, 300)
"""Roughly a log scale. The shortest delays are rarer, because a request takes a few milliseconds to arrive."""
_DELAYS_AFTER_WRITE_MS: Final = (0, 100, 100)
"""An action begins amid the writes of a round, or after them."""
_ROLES: Final = (Role.LEADER, Role.FOLLOWER, Role.FOLLOWER)
_ROLES_OF_FAULT: Final = (Role.PREVIOUS, Role.PREVIOUS, Role.FOLLOWER, Role.LEADER)
_ROLES_OF_STAGGERED_FAULTS: Final = (Role.FOLLOWER, Role.OTHER, Role.OTHER)
_SERIES_LENGTH: Final = 6
"""How many incidents in a row have the same action. Some states arise only if an action is repeated."""
_SERIES_PER_PLAN: Final = 8
_CUES: Final = (Cue.ACTION_BEGUN, Cue.ACTION_DONE, Cue.ACTION_DONE, None)
"""The outage follows one of these cues. With None, the action follows the outage."""
_HAS_SLOW_DISKS: Final = (False, False, True)
_SYNC_MS: Final = 50
_LONE_GAP_MS: Final = 2_000
_LONE_ACTIONS: Final = 12


def draw_action_plan(draws: Draws, outage_kinds: Sequence[str], window: Window) -> Plan:
    """Draw incidents that each combine an action with an outage. The actions take turns, and the due one begins."""
    crash_kinds = [kind for kind in outage_kinds if kind in (ProcessExit.kind, Restart.kind)]
    wants_slow_disks = draws.pick(_HAS_SLOW_DISKS)
    slow_disks = _draw_slow_disks(draws, window) if crash_kinds and wants_slow_disks else ()
    others = draws.shuffled([name for name in window.actions if name != window.due_action])
    incidents = []
    for name in islice(cycle([window.due_action, *others]), _SERIES_PER_PLAN):
        is_lasting = _is_lasting(name, window)
        for _ in range(1 if is_lasting else _SERIES_LENGTH):
            kind = draw_kinds(draws, crash_kinds if slow_disks else outage_kinds, window)[0]
            action = _draw_action(draws, name, window)
            cue = Cue.ACTION_BEGUN if slow_disks else draws.pick(_CUES)
            if cue:
                first = Incident(100, Cue.WRITE, 0, (action._replace(delay_ms=draws.pick(_DELAYS_AFTER_WRITE_MS)),))
                incidents += [first, Incident(100, cue, 0, _draw_aimed_faults(draws, kind, window))]
            else:
                incidents.append(_draw_action_in_fault(draws, action, kind, window))
    power_limit = draw_power_limit(draws, window)
    return Plan(slow_disks, 0, tuple(incidents), keeps_power_of_majority=power_limit, awaits_agreement=True)


def _draw_slow_disks(draws: Draws, window: Window) -> tuple[Step, ...]:
    duration_ms = window.background_ms
    background_kinds = [kind for kind in window.allowed.kinds if fault_class(kind).is_background]
    kinds = [kind for kind in background_kinds if issubclass(fault_class(kind), DiskFault)]
    return tuple([Step(kind, Role.ALL, 0, duration_ms, draws(seeds()), max_delay_ms=_SYNC_MS) for kind in kinds])


def draw_lone_actions(draws: Draws, window: Window) -> list[Incident]:
    """Draw a track of actions that do not wait for the faults of an ordinary plan, and so meet them at any point."""
    names = draws.shuffled(list(window.actions))[: draws.pick((1, 2, len(window.actions)))]
    steps = [_draw_action(draws, draws.pick(names), window) for _ in range(_LONE_ACTIONS)]
    return [Incident(draws.pick((30, 100, 200)), Cue.TIME, 0, (step,), _LONE_GAP_MS) for step in steps]


def draw_aim(draws: Draws, incident: Incident) -> Incident:
    """Let an incident that waits for a restart or a new leader begin at one of the aimed delays."""
    if incident.cue not in (Cue.RESTART, Cue.LEADER_CHANGE):
        return incident
    shift_ms = draws.pick(AIMED_DELAYS_MS) - incident.steps[0].delay_ms
    return incident._replace(steps=tuple([step._replace(delay_ms=step.delay_ms + shift_ms) for step in incident.steps]))


def _is_lasting(name: str, window: Window) -> bool:
    return window.actions[name].with_duration(1) != window.actions[name]


def _draw_action(draws: Draws, name: str, window: Window) -> Step:
    duration_ms = draws(window.allowed.duration_ms) if _is_lasting(name, window) else 0
    return Step(window.actions[name].kind, draws.pick(_ROLES), 0, duration_ms, draws(seeds()), action=name)


def _draw_aimed_faults(draws: Draws, kind: str, window: Window) -> tuple[Step, ...]:
    """Draw a fault, which is usually short. An action may reach all members, so several may be hit, each at its own delay."""
    roles = draws.pick(([draws.pick(_ROLES_OF_FAULT)],) * 2 + (_ROLES_OF_STAGGERED_FAULTS,))[: len(window.operated)]
    (step,) = draw_incident(draws, [kind], window).steps
    short_ms = min(step.duration_ms, draw_at_least(draws, window.allowed.down_ms, 0))
    duration_ms = draws.pick((step.duration_ms, short_ms, short_ms))
    delays_ms = sorted([draws.pick(AIMED_DELAYS_MS) for _ in roles])
    return tuple(
        [
            Step(kind, role, delay_ms, duration_ms, draws(seeds()))
            for role, delay_ms in zip(roles, delays_ms, strict=True)
        ]
    )


def _draw_action_in_fault(draws: Draws, action: Step, kind: str, window: Window) -> Incident:
    (fault,) = draw_incident(draws, [kind], window).steps
    fault = fault._replace(role=draws.pick(_ROLES), delay_ms=0)
    delay_ms = draws.pick((draws.pick(AIMED_DELAYS_MS), fault.duration_ms // 2))
    action = action._replace(role=draws.pick((Role.PREVIOUS, Role.OTHER, Role.OTHER)), delay_ms=delay_ms)
    return Incident(100, Cue.WRITE, 0, (fault, action))
