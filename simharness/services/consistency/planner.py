"""Plans a test with services. Only its first run shows whether it has a block of `world.check_consistency`."""

from heapq import heappop, heappush

from msgspec.structs import replace

from simharness.search.coverage.trial_list import TrialList
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import BaselinePlanner


class ServicePlanner(BaselinePlanner):
    """Runs the trials of a consistency check, if a baseline has one. It ends with them, unless the test draws other arguments."""

    def _set_up(self) -> None:
        super()._set_up()
        self._waiting: list[tuple[int, int, int, PlannedExample]] = []
        """A heap by cost, first request and index. Trials that begin at the same request share a snapshot."""
        self._indexes: dict[str, int] = {}
        """The index of each running trial in the list, by its `own_seed`."""

    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        if self.fault_list.consistency is None:
            return super()._next_example(baseline)
        if self._waiting:
            _, _, self._indexes[baseline.own_seed], planned = heappop(self._waiting)
            return replace(planned, own_seed=baseline.own_seed)
        return baseline if self._has_arguments and not self._running else None

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        if (found := findings.consistency) is None:
            if planned.consistency is None:
                super()._enter(planned, findings, example)
            elif self.fault_list.consistency is not None:
                self.fault_list.consistency.rejected.add(self._indexes.pop(planned.own_seed))
            return
        listed = self.fault_list.consistency = self.fault_list.consistency or TrialList()
        listed.findings.append(found)
        if planned.consistency is not None:
            listed.examples[self._indexes.pop(planned.own_seed)] = example
        for entry in found.trials:
            with_trial = replace(planned, consistency=entry.trial, has_random_faults=False)
            heappush(self._waiting, (entry.cost, min(entry.trial.requests), len(listed.trials), with_trial))
            listed.trials.append(entry)
