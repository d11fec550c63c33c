"""Checks over the events of the programs in this folder."""

from simharness import Finding, RunTrace, agree, check


@check
def each_number_once(run: RunTrace) -> Finding:
    """No number is handed out twice."""
    lines = run.of_kind("HandedOut")
    return agree(lines, key=lambda line: line.event["number"], value=lambda line: line.number)


@check
def one_entry_per_place(run: RunTrace) -> Finding:
    """All members apply the same entry at each place."""
    lines = run.of_kind("Applied")
    return agree(lines, key=lambda line: line.event["place"], value=lambda line: line.event["digest"])
