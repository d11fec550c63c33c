"""Plan the examples of a workload: long ones, whose faults fit the time that the system needs for a failover.

The search first measures that time with a *probe*, which isolates the leader. If no successor serves within ten
seconds, a second probe lasts as long as the test allows. Later examples add their own failovers to the estimate.

Some examples have an *old start*: the clients work for minutes before the faults begin, so that the system
has snapshots, compactions and periodic syncs behind it. Such examples share their seed, and so one snapshot.
"""

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from simharness.processes.outages import MAX_SHORT_NS
from simharness.search.nemesis.plans import is_outage
from simharness.services.faults.block_options import longest_ns
from simharness.services.faults.planned_example import Findings, Isolation, PlanChoices, PlannedExample
from simharness.services.shared.service_table import USUAL_TIMEOUT_SECONDS, WorkloadPace, round_ns_for
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.support.units import NS_PER_MS, NS_PER_S

_USUAL_FAILOVER_NS: Final = 2 * NS_PER_S
"""Stands in for the failover of a cluster that has shown none."""
_MIN_FAILOVER_NS: Final = NS_PER_S
"""Other systems, such as a single server, get this time."""
_WORK_SECONDS: Final = (4, 10, 16, 22, 28)
"""The first plans are short, because a shallow bug then shows sooner, and shrinks faster. The last value repeats."""
_FAILOVERS_PER_EXAMPLE: Final = 4
"""An example is longer by this many failovers."""
_MIN_TIMEOUT_NS: Final = NS_PER_S
_PATIENT_EVERY: Final = 3
"""In the other plans, clients give up a call early. Otherwise they would all still wait for the old leader, while the new
one serves."""
_ROUND_FACTORS: Final = (1, 2)
"""Every other plan has half as many steps, which take most of the CPU time."""
_AGE_NS: Final = 130 * NS_PER_S
"""Periodic work, such as a sync or a compaction, usually has a period of at most two minutes."""
_EXAMPLES_PER_OLD_START: Final = 8
"""After this many, the old start changes whenever their number doubles."""
_LONG_OUTAGES_SECONDS: Final = (20, 70, 40, 15, 30)
"""These take turns. The first plan with a long outage may be the only one of its search, but should not be the most expensive."""
_IS_ACTION_PLAN: Final = (False, True, True, False)
"""The turns of the action plans, if the workload has actions."""
_QUIET_EVERY: Final = 3
"""If the test claims availability, one of this many plans is a single outage."""
_QUIET_MARGIN_NS: Final = 3 * USUAL_TIMEOUT_SECONDS * NS_PER_S
"""That outage outlasts the claim by enough for a few writes to time out."""


class WorkloadPlans:
    """Builds the probes and the plans of one search, from its listed baseline and the findings of that."""

    def __init__(self, baseline: PlannedExample, findings: Findings) -> None:
        assert findings.outline.workload is not None
        self._baseline = baseline
        self._outline = findings.outline
        self._workload = findings.outline.workload
        self._limit_ns = max(longest_ns(block, "duration_ms") for block in findings.blocks)
        self._has_timeouts = all(map(_causes_timeouts, findings.blocks))
        self._failovers_ns: list[int] = []
        self._probes = self._possible_probes(findings)
        self._old_starts: dict[int, WorkloadPace] = {}
        """The pace of each old start. It must stay the same, or the examples would differ before their faults."""
        self._old_count = 0
        self._long_count = 0
        self._action_count = 0
        self._ordinary_count = 0

    def _possible_probes(self, findings: Findings) -> list[Isolation]:
        of_leader = [isolation for isolation in findings.isolations if isolation.near == (self._workload.leader,)]
        if of_leader and self._limit_ns > MAX_SHORT_NS:
            return [of_leader[0], of_leader[0]._replace(duration_ns=self._limit_ns)]
        return of_leader[:1]

    @property
    def needs_probe(self) -> bool:
        """Whether no failover is known yet, and a probe is left."""
        return bool(self._probes) and not self._failovers_ns

    def next_probe(self, own_seed: str) -> PlannedExample:
        """Return the baseline with its leader isolated."""
        pace = WorkloadPace(timeout_ns=self._short_timeout_ns(0))
        return replace(
            self._baseline, own_seed=own_seed, isolation=self._probes.pop(0), outline=self._outline, pace=pace
        )

    def learn(self, findings: Findings) -> None:
        """Take the failovers of an example."""
        self._failovers_ns += findings.failovers_ns

    @property
    def failover_ns(self) -> int:
        """The lower median of the failovers so far, or 0 if there was none."""
        return sorted(self._failovers_ns)[(len(self._failovers_ns) - 1) // 2] if self._failovers_ns else 0

    def next_plan(self, planned: PlannedExample, *, is_old: bool, has_long_outage: bool) -> PlannedExample:
        """Complete an example that has a plan and its turn."""
        turn = planned.choices.turn or 0
        usual_ns = _USUAL_FAILOVER_NS if self._outline.cluster else 0
        failover_ns = max(_MIN_FAILOVER_NS, self.failover_ns or usual_ns)
        failover_ms = failover_ns // NS_PER_MS
        long_outage_ns = self._next_long_outage_ns() if has_long_outage else 0
        seconds = _WORK_SECONDS[min(turn, len(_WORK_SECONDS) - 1)]
        is_quiet = bool(self._workload.available_ns) and turn % _QUIET_EVERY == 1
        if is_quiet:
            long_outage_ns = min(self._limit_ns, self._workload.available_ns + _QUIET_MARGIN_NS)
            seconds = 0
        work_ns = max(seconds * NS_PER_S, long_outage_ns) + _FAILOVERS_PER_EXAMPLE * failover_ns // NS_PER_S * NS_PER_S
        is_patient = turn % _PATIENT_EVERY == _PATIENT_EVERY - 1
        pace = WorkloadPace(
            round_ns=round_ns_for(self._workload.work_ns or work_ns) * _ROUND_FACTORS[turn % len(_ROUND_FACTORS)],
            timeout_ns=0 if is_patient and not is_old else self._short_timeout_ns(failover_ms * NS_PER_MS),
        )
        if is_old:
            number = (self._old_count // _EXAMPLES_PER_OLD_START).bit_length()
            self._old_count += 1
            pace = self._old_starts.setdefault(number, replace(pace, age_ns=_AGE_NS))
            planned = replace(planned, draw_seed=f"{self._baseline.draw_seed} old {number}", start=self._baseline.start)
            planned = replace(planned, settings_seed=f"{self._baseline.settings_seed} old {number}")
            if number == 0:  # the test is known to accept the arguments of the baseline
                planned = replace(planned, draw_seed=self._baseline.draw_seed, is_simplest=self._baseline.is_simplest)
        choices = planned.choices._replace(
            failover_ms=failover_ms, long_outage_ms=long_outage_ns // NS_PER_MS, is_quiet=is_quiet
        )
        return replace(
            planned,
            subject=self._workload.subject,
            choices=choices if is_quiet else self._with_turn(choices, turn),
            pace=replace(pace, work_ns=0 if self._workload.work_ns else work_ns),
        )

    def _with_turn(self, choices: PlanChoices, turn: int) -> PlanChoices:
        """Choose between an action plan and an ordinary plan. The actions take turns in the first, and the kinds in the second."""
        actions = self._workload.actions
        if actions and _IS_ACTION_PLAN[turn % len(_IS_ACTION_PLAN)] and not choices.long_outage_ms:
            self._action_count += 1
            return choices._replace(due_action=actions[(self._action_count - 1) % len(actions)])
        self._ordinary_count += 1
        return choices._replace(turn=self._ordinary_count - 1)

    def _next_long_outage_ns(self) -> int:
        """Return the next of the usual lengths. The longest stands for the test's limit, even a higher one."""
        seconds = _LONG_OUTAGES_SECONDS[self._long_count % len(_LONG_OUTAGES_SECONDS)]
        self._long_count += 1
        if seconds == max(_LONG_OUTAGES_SECONDS):
            return self._limit_ns
        return min(self._limit_ns, seconds * NS_PER_S)

    def _short_timeout_ns(self, failover_ns: int) -> int:
        """Return a timeout that frees the clients during a failover, but that the calls of a healthy system keep."""
        if not self._has_timeouts:
            return 0  # the test may rely on the reply to each call
        return max(_MIN_TIMEOUT_NS, failover_ns // 2, 2 * self._workload.slowest_call_ns) // NS_PER_MS * NS_PER_MS


def _causes_timeouts(block: Mapping[str, Any]) -> bool:
    """Tell whether a block allows outages that outlast the usual timeout of a call, or has no workload."""
    outages = map(fault_class, filter(is_outage, block["faults"]))
    lengths_ns = [longest_ns(block, "down_ms" if cls.is_reboot else "duration_ms") for cls in outages]
    return "workload" not in block or max(lengths_ns, default=0) > USUAL_TIMEOUT_SECONDS * NS_PER_S
