"""What the external hosts of a run say about its failure, such as their tracebacks."""

from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from simharness.simulator.plugins.hooks import Hook
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.checks import Trace


class ErrorReport(NamedTuple):
    """The errors of the external hosts in one run."""

    verdicts: Sequence[Verdict]
    """The verdicts as a report shows them. One that forbids errors may cite a later error than the stored verdict does."""
    lines: Sequence[str] = ()


class ReportErrors(Protocol):
    """Explains a run in which some verdict is not a Pass."""

    def __call__(
        self, trace: Trace, verdicts: Sequence[Verdict], *, is_brief: bool, cites_first_error: bool
    ) -> ErrorReport:
        """Return the report.

        Args:
            trace: The run. It may lack the engine's events, except those of mutations.
            verdicts: All its verdicts. The report has them in the same order.
            is_brief: Whether the lines are for a terminal, and not for a page.
            cites_first_error: Whether the first error must head the report, even if a fault explains it.
        """


REPORT_ERRORS: Final[Hook[ReportErrors]] = Hook("report_errors")


def error_report(
    trace: Trace, verdicts: Sequence[Verdict], *, is_brief: bool, cites_first_error: bool = False
) -> ErrorReport:
    """Ask the plugins of a scenario about the errors in its run."""
    report = ErrorReport(verdicts)
    if all(verdict.outcome == "Pass" for verdict in verdicts):
        return report
    for report_errors in REPORT_ERRORS.of_scenario(trace.scenario):
        added = report_errors(trace, report.verdicts, is_brief=is_brief, cites_first_error=cites_first_error)
        report = ErrorReport(added.verdicts, [*report.lines, *added.lines])
    return report
