"""Checks over the events of the programs in this folder."""

from simharness import CheckResult, Trace, check, unique_per_key


@check(safety=True)
def each_number_once(run: Trace) -> CheckResult:
    """No number is handed out twice."""
    lines = run.of_kind("HandedOut")
    return unique_per_key(lines, key=lambda line: line.event["number"], value=lambda line: line.number)


@check(safety=True)
def one_entry_per_place(run: Trace) -> CheckResult:
    """All members apply the same entry at each place."""
    lines = run.of_kind("Applied")
    return unique_per_key(lines, key=lambda line: line.event["place"], value=lambda line: line.event["digest"])
