"""Carry out plans during a run. Jepsen calls the process that injects faults the nemesis.

This module decides when each incident begins, and `injection.py` then gives the `Subject` all its faults and
repairs at once. The scenario gets only plain faults with named peers, so it replays and shrinks without a plan.
"""

from collections.abc import Callable, Sequence
from itertools import cycle
from typing import Final

from simharness.search.example.simulation import Simulation
from simharness.search.nemesis.injection import StepInjector
from simharness.search.nemesis.plans import Cue, Incident, Plan, Window
from simharness.search.nemesis.subject import Moment, Subject
from simharness.support.units import NS_PER_MS

_CUE_TIMEOUT_NS: Final = 500 * NS_PER_MS
"""How long an incident waits for its cue. Then it begins without one."""
_LATE_WORK_NS: Final = 5_000 * NS_PER_MS
"""The messages of a background job can come this long after the work of the test."""
_MAX_STEPS_WITHOUT_WORK: Final = 3
"""Once the workload has ended, a plan goes on only if it has taken fewer steps. Each fault keeps the window open for longer."""
_FAILOVERS_UNTIL_STARVED: Final = 2
"""A dense plan rests once no write has succeeded for this many failover times. Faults that only pile up test nothing new."""
_FAILOVERS_TO_RECOVER: Final = 2
"""It rests until a write succeeds, or until its faults have been over for this many failover times."""
_AIMS_AT_ACTION: Final = (Cue.ACTION_BEGUN, Cue.ACTION_DONE)


class Nemesis:
    """Follows a plan in each window of a subject. Time must pass only through the nemesis, so that it sees each cue.

    If the first window is already open, `plan_of` is called at once. A property relies on that, because
    time also passes inside the user's rules, where a draw would be recorded as part of that rule.
    """

    def __init__(self, run: Simulation, subject: Subject, plan_of: Callable[[Window], Plan]) -> None:
        self._run = run
        self._subject = subject
        self._plan_of = plan_of
        self._execution: _Execution | None = None
        self._follow_window()

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`.

        Raises:
            EngineAbort: If the run is aborted.
        """
        while self._run.now_ns < to_ns:
            self.advance_once(to_ns)

    def advance_once(self, limit_ns: int) -> None:
        """Let a little time pass, at most until `limit_ns`, and begin the incidents whose cues have come."""
        run = self._run
        if run.has_ended:
            run.advance(limit_ns)
            return
        due_ns = self._execution.due_ns if self._execution else None
        moments = self._subject.advance_once(limit_ns if due_ns is None else min(limit_ns, max(due_ns, run.now_ns + 1)))
        if not run.has_ended:
            self._follow_window()
            if self._execution:
                self._execution.observe(moments)

    def _follow_window(self) -> None:
        window = self._subject.window
        if window is None:
            self._execution = None
        elif self._execution is None or self._execution.window is not window:
            self._execution = _Execution(self._plan_of(window), window, self._run, self._subject)


class _Track:
    """A series of incidents, which is repeated until the window ends.

    The next incident waits for its cue from `waits_from_ns` until `waits_until_ns`, and then begins in any case.
    """

    def __init__(self, incidents: Sequence[Incident], window: Window, start_ns: int) -> None:
        self._incidents = cycle(incidents)
        self._window = window
        self.incident = next(self._incidents)
        """The incident that begins next."""
        self.previous_target: tuple[str, ...] = ()
        self._await_cue(start_ns, start_ns, previous_end_ns=None)

    def cue_among(self, moments: Sequence[Moment], now_ns: int) -> Moment | None:
        """Return the moment at which the next incident begins: its cue, or any moment if it has waited long enough."""
        if now_ns < self.waits_from_ns:
            return None
        for moment in moments:
            if moment.cue is self.incident.cue:
                self._cues_to_skip -= 1
            if now_ns >= self.waits_until_ns or self._cues_to_skip < 0:
                return moment
        return None

    def move_on(self, now_ns: int) -> None:
        """Go to the next incident, because this one has just begun."""
        steps = self.incident.steps
        length_ms = max(self.incident.min_length_ms, *[step.duration_ms for step in steps])
        self.incident = next(self._incidents)
        gap_ms = max(1, length_ms * self.incident.gap_percent // 100)
        last_start_ns = now_ns + steps[-1].delay_ms * NS_PER_MS
        self._await_cue(now_ns, last_start_ns + gap_ms * NS_PER_MS, last_start_ns + length_ms * NS_PER_MS)

    def skip(self, now_ns: int) -> None:
        """Go to the next incident, without this one."""
        self.incident = next(self._incidents)
        self._await_cue(now_ns, now_ns, now_ns)

    def _await_cue(self, now_ns: int, from_ns: int, previous_end_ns: int | None) -> None:
        """Let the next incident wait for its cue. `previous_end_ns` is None for the first incident."""
        cue = self.incident.cue
        self._cues_to_skip = self.incident.skipped_cues
        self.waits_from_ns = self.waits_until_ns = from_ns
        if cue in (Cue.EVENT, Cue.WORK):
            self.waits_until_ns = self._window.last_ns  # a fault at another time is unwanted, or would miss the program
        elif cue in (Cue.REPLY, Cue.WRITE) and self._window.failover_ms:
            self.waits_until_ns += _FAILOVERS_TO_RECOVER * self._window.failover_ms * NS_PER_MS
        elif cue is Cue.MESSAGE and self._window.message_sites:
            self.waits_until_ns += self._window.work_ns + _LATE_WORK_NS
        elif cue in (Cue.MESSAGE, Cue.REPLY):
            self.waits_until_ns += _CUE_TIMEOUT_NS
        elif cue is not Cue.TIME and previous_end_ns is not None:
            # Only the previous incident can cause a change of leader, a restart or an action, so do not miss it.
            self._cues_to_skip = 0
            self.waits_from_ns = now_ns
            self.waits_until_ns = previous_end_ns + _CUE_TIMEOUT_NS


class _Execution:
    """The progress of one plan in its window."""

    def __init__(self, plan: Plan, window: Window, run: Simulation, subject: Subject) -> None:
        self.window = window
        self._run = run
        self._subject = subject
        self._injector = StepInjector(plan, window, run, subject)
        start_ns = window.start_ns + plan.start_ms * NS_PER_MS
        series = (plan.incidents, plan.noise, plan.actions)
        self._tracks = [_Track(incidents, window, start_ns) for incidents in series if incidents]
        self._awaits_agreement = plan.awaits_agreement
        self._max_steps = window.max_steps if plan.is_repeated else len(plan.incidents)
        if subject.is_working:
            until_start_ms = max(0, window.start_ns - run.now_ns) // NS_PER_MS
            background = [step._replace(delay_ms=until_start_ms) for step in plan.background]
            target = self._injector.inject_background(background)
            for track in self._tracks[:1]:
                track.previous_target = target

    @property
    def _is_over(self) -> bool:
        max_steps = self._max_steps if self._subject.is_working else _MAX_STEPS_WITHOUT_WORK
        return not self._tracks or self._injector.steps_taken >= max_steps or self._run.now_ns >= self.window.last_ns

    @property
    def _rests_until_ns(self) -> int:
        """The time before which no incident begins, unless the system recovers. 0 if it has recovered."""
        if (
            self._awaits_agreement
            and not self._subject.members_agree
            and self._injector.outages_over_ns < self._run.now_ns
        ):
            return self.window.last_ns
        failover_ns = self.window.failover_ms * NS_PER_MS
        served_ns = max(self.window.start_ns, self._subject.served_ns)
        if not failover_ns or self._run.now_ns - served_ns < _FAILOVERS_UNTIL_STARVED * failover_ns:
            return 0
        return self._injector.over_ns + _FAILOVERS_TO_RECOVER * failover_ns

    @property
    def due_ns(self) -> int | None:
        """When the next incident begins if no cue comes. None if it cannot begin without one."""
        if self._is_over or not self._subject.is_working:
            return None
        return max(self._rests_until_ns, min([track.waits_until_ns for track in self._tracks]))

    def observe(self, moments: Sequence[Moment]) -> None:
        """Begin each track's next incident if one of the latest moments is its cue, or if it has waited long enough."""
        now_ns = self._run.now_ns
        moments = [*moments, *[Moment(Cue.RESTART, peer) for peer in self._injector.take_restarted()]]
        if self._is_over or now_ns < self._rests_until_ns:
            return
        is_working = self._subject.is_working
        usable = [moment for moment in moments if is_working or moment.trigger]
        for track in self._tracks:
            moment = track.cue_among(usable, now_ns)
            if moment is None and is_working and now_ns >= track.waits_until_ns:
                moment = Moment(Cue.TIME)
            if any(each.cue is Cue.ACTION_REFUSED for each in usable) and track.incident.cue in _AIMS_AT_ACTION:
                track.skip(now_ns)
            elif moment is not None:
                track.previous_target = self._injector.inject_incident(track.incident, moment, track.previous_target)
                track.move_on(now_ns)
