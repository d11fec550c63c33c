"""A run's records as a table of steps, with what happened between them and the faults on the same axis."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from sys import float_info
from typing import Any, Final

from simharness.simulator.scenario.mutations import Mutation, as_table, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.checkers.update import JudgedStep, TrainUpdateMatchesReferenceChecker
from simharness.systems.training.report.allowed_events import Line
from simharness.systems.training.report.report_schema import FaultWindow, Mark, ReportedStep

_PPM: Final = 1_000_000
_MAX_PPM: Final = _PPM * int(float_info.max)
"""A tolerance below the normal range makes a quotient that no float holds."""

_MARKED: Final = {"TrainRollback": "rollback", "TrainPause": "pause", "TrainEvict": "evict"}
_ENDED_BY: Final = {"partition": "heal", "peer_kill": "peer_resurrect"}


def steps_of(scenario: Scenario, facts: TrainingFacts, events: Iterable[Line]) -> tuple[ReportedStep, ...]:
    """Return the committed steps of a job whose model has a reference. Records come in the order of a bundle."""
    from simharness.systems.training.report.losses import Losses  # noqa: PLC0415  # a report is rendered without numpy

    losses = Losses(facts.problem)
    checker = TrainUpdateMatchesReferenceChecker(scenario)
    handlers = {each.kind: each.handler for each in checker.subscriptions()}
    committed: dict[tuple[int, int], bytes] = {}
    for line, record in enumerate(events):
        event = record.event
        kind = event["kind"]
        if kind in handlers:
            handlers[kind](record.virtual_time_ns, record.host_id, event, line)
        if kind == "TrainApply" and event["weights"] is not None:
            committed.setdefault((event["generation"], event["step"]), bytes.fromhex(event["weights"]))
    return tuple(
        [step_of(judged, losses.at(committed[judged.generation, judged.step + 1])) for judged in checker.steps]
    )


def step_of(judged: JudgedStep, loss: float) -> ReportedStep:
    """Return a step as a part of the document, with the loss after it."""
    return ReportedStep(
        step=judged.step,
        at_ns=judged.at_ns,
        generation=judged.generation,
        view=judged.view,
        epoch=judged.epoch,
        batch=sum(judged.counts),
        counts=judged.counts,
        ratio=min(judged.worst.ratio_ppm, _MAX_PPM) / _PPM,
        discriminates=judged.discriminates,
        loss=loss,
    )


def marks_of(events: Iterable[Line], steps: Sequence[ReportedStep]) -> tuple[Mark, ...]:
    """Return views after the first, steps that were begun anew, rollbacks, pauses, evictions and ends of epochs."""
    marks = [
        Mark(kind="epoch_end", at_ns=last.at_ns, step=last.step, text=f"epoch {last.epoch} ends")
        for last, following in pairwise(steps)
        if following.generation == last.generation and following.epoch > last.epoch
    ]
    begun: dict[tuple[int, int], int] = {}
    first = True
    for record in events:
        event, at_ns = record.event, record.virtual_time_ns
        kind = event["kind"]
        if kind == "TrainGradient":
            begun[event["generation"], event["step"]] = event["view"]
        elif kind == "TrainView":
            step = event["step"]
            if begun.get((event["generation"], step), event["view"]) != event["view"]:
                marks.append(Mark(kind="abort", at_ns=at_ns, step=step, text=f"step {step} begun anew"))
            members = " ".join(f"{worker}.{incarnation}" for worker, incarnation in event["members"])
            text = f"view {event['view']}: {members} ({event['reason']})"
            if not first:
                marks.append(Mark(kind="view", at_ns=at_ns, step=step, text=text))
            first = False
        elif kind in _MARKED:
            marks.append(Mark(kind=_MARKED[kind], at_ns=at_ns, step=event["step"], text=_text(event)))
    return tuple(sorted(marks, key=lambda mark: (mark.at_ns, mark.step, mark.kind)))


def _text(event: dict[str, Any]) -> str:
    if event["kind"] == "TrainRollback":
        return f"rollback to step {event['step']}, generation {event['generation']}"
    peer = f"{event['peer']} " if event.get("peer") else ""
    return f"{_MARKED[event['kind']]}: {peer}{event['why']}"


def windows_of(scenario: Scenario, steps: Sequence[ReportedStep]) -> tuple[FaultWindow, ...]:
    """Return each fault with the time at which it ends: its own, that of what undoes it, or the end of the run."""
    windows = []
    mutations = scenario.mutations
    for index, mutation in enumerate(mutations):
        table = as_table(mutation)
        kind = kind_of(mutation)
        if kind in ("heal", "peer_resurrect", "worker_exit") or (kind.startswith("clock_") and not _clock(table)):
            continue
        until = mutation.at_ns + table["duration_ns"] if "duration_ns" in table else scenario.duration_ns
        until = min([until, scenario.duration_ns, *_undone(mutation, mutations[index + 1 :])])
        windows.append(
            FaultWindow(
                kind=kind,
                text=_words(table),
                from_ns=mutation.at_ns,
                until_ns=until,
                from_step=_on_axis(mutation.at_ns, steps),
                until_step=_on_axis(until, steps),
            )
        )
    return tuple(windows)


def _clock(table: dict[str, Any]) -> int:
    value: int = table.get("offset_ns", table.get("drift_ppm", 0))
    return value


def _undone(mutation: Mutation, later: Iterable[Mutation]) -> list[int]:
    """Return when a later mutation ends this one."""
    kind, peer = kind_of(mutation), getattr(mutation, "peer", None)
    by = _ENDED_BY.get(kind, kind if kind.startswith("clock_") else "")
    return [other.at_ns for other in later if kind_of(other) == by and getattr(other, "peer", None) == peer][:1]


def _words(table: dict[str, Any]) -> str:
    parts = [str(table["kind"]).replace("_", " ")]
    if "peer" in table:
        parts.append(table["peer"])
    if "peers_a" in table:
        parts.append(f"{' '.join(table['peers_a'])} | {' '.join(table['peers_b'])}")
    if "factor_x100" in table:
        parts.append(f"x{table['factor_x100'] / 100:g}")
    if "prob_ppm" in table:
        parts.append(f"{table['prob_ppm'] / 10_000:g} %")
    if "offset_ns" in table:
        parts.append(f"{table['offset_ns'] / 1e6:+g} ms")
    if "drift_ppm" in table:
        parts.append(f"{table['drift_ppm']:+d} ppm")
    return " ".join(parts)


def _on_axis(at_ns: int, steps: Sequence[ReportedStep]) -> float:
    """Return where a time lies on the axis of steps, between the steps before and after it."""
    times = [step.at_ns for step in steps]
    index = bisect_left(times, at_ns)
    if not steps:
        return 0.0
    if index in (0, len(steps)):
        return float(steps[index - 1].step if index else steps[0].step)
    before, after = steps[index - 1], steps[index]
    if after.step <= before.step:
        return float(before.step)
    return round(before.step + (at_ns - before.at_ns) / (after.at_ns - before.at_ns), 3)
