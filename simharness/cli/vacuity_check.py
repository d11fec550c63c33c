"""Make `simharness run` Inconclusive if a scenario file passes without testing anything, as pytest does."""

from msgspec.structs import replace

from simharness.cli.link_waits import LinkWaits
from simharness.search.coverage.counters import count
from simharness.search.coverage.vacuity import why_file_is_vacuous
from simharness.search.faults.effects import Effects
from simharness.search.scenario_header import Header
from simharness.simulator.engine.records import Record  # noqa: TC001  # the types of a run are loaded anyway
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import BundleResult, Run
from simharness.simulator.scenario.assertions import Verdict, worst_outcome
from simharness.simulator.scenario.links import Delay
from simharness.simulator.scenario.scenario import Scenario


class VacuityCheck(Effects):
    """The observer of one run. Let the run fill `records`, and then call `applied_to`.

    Args:
        header: The header of the file.
        link_waits: Gets the deliveries too, because a run has only one observer.
    """

    def __init__(self, header: Header, link_waits: LinkWaits | None) -> None:
        super().__init__()
        self._header = header
        self.records: list[Record] = []
        self._link_waits = link_waits

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Store one delivery, and pass it on."""
        super().delivered(source, target, tag, sent_at_ns, at_ns, delay)
        if self._link_waits is not None:
            self._link_waits.delivered(source, target, tag, sent_at_ns, at_ns, delay)

    def applied_to(self, result: BundleResult, scenario: Scenario, kinds: KindRegistry) -> BundleResult:
        """Return the result, with one more verdict if it is a vacuous Pass."""
        if self._header.expected == "sensitivity-study":
            return result
        if not result.verdicts or worst_outcome(result.verdicts) != "Pass":
            return result
        counters = count(self.records, scenario, result.verdicts, self)
        reasons = why_file_is_vacuous(
            Run(scenario, self.records, result.termination), self._header.effects, counters, kinds
        )
        if not reasons:
            return result
        note = "; ".join(reasons)
        verdict = Verdict(name="file", kind="test_applies", parameters={}, outcome="Inconclusive", note=note)
        return replace(result, verdicts=(*result.verdicts, verdict))
