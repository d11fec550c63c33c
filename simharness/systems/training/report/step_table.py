"""Extract the data for a training run's chart: its steps, notable events (*marks*) and fault windows.

`runner.run_file` calls `steps_of` first, because marks and faults are placed relative to the steps.

A *view* is a numbered set of workers. A rollback starts a new *generation* and reuses step numbers,
so a step is identified by (generation, step). A *mutation* is a scheduled fault or its repair.
"""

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
"""Caps the ratio of deviation to tolerance, which overflows a float if the tolerance is tiny."""

_MARK_KINDS: Final = {"TrainRollback": "rollback", "TrainPause": "pause", "TrainEvict": "evict"}
_ENDED_BY: Final = {"partition": "heal", "peer_kill": "peer_resurrect"}


def steps_of(scenario: Scenario, facts: TrainingFacts, events: Iterable[Line]) -> tuple[ReportedStep, ...]:
    """Return the committed steps, by replaying the event log through the checker of updates."""
    from simharness.systems.training.report.losses import Losses  # noqa: PLC0415  # a report is rendered without numpy

    losses = Losses(facts.problem)
    checker = TrainUpdateMatchesReferenceChecker(scenario)
    handlers = {subscription.kind: subscription.handler for subscription in checker.subscriptions()}
    weights_by_state: dict[tuple[int, int], bytes] = {}
    for line, record in enumerate(events):
        event = record.event
        kind = event["kind"]
        if kind in handlers:
            handlers[kind](record.virtual_time_ns, record.host_id, event, line)
        if kind == "TrainApply" and event["weights"] is not None:
            weights_by_state.setdefault((event["generation"], event["step"]), bytes.fromhex(event["weights"]))

    steps = []
    for judged in checker.steps:
        weights = weights_by_state[judged.generation, judged.step + 1]  # Step k produces state k + 1.
        steps.append(step_of(judged, losses.at(weights)))
    return tuple(steps)


def step_of(judged: JudgedStep, loss: float) -> ReportedStep:
    """Convert the checker's result for a step, adding the loss after that step."""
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
    """Return the view changes, restarted steps, rollbacks, pauses, evictions and epoch ends, by time."""
    marks = [
        Mark(kind="epoch_end", at_ns=last.at_ns, step=last.step, text=f"epoch {last.epoch} ends")
        for last, following in pairwise(steps)
        if following.generation == last.generation and following.epoch > last.epoch
    ]
    started_in_view: dict[tuple[int, int], int] = {}
    is_initial_view = True
    for record in events:
        event = record.event
        at_ns = record.virtual_time_ns
        kind = event["kind"]
        if kind == "TrainGradient":
            started_in_view[event["generation"], event["step"]] = event["view"]
        elif kind == "TrainView":
            step = event["step"]
            # A step that was started in another view has to start again.
            earlier_view = started_in_view.get((event["generation"], step))
            if earlier_view is not None and earlier_view != event["view"]:
                marks.append(Mark(kind="abort", at_ns=at_ns, step=step, text=f"step {step} begun anew"))
            members = " ".join(f"{worker}.{incarnation}" for worker, incarnation in event["members"])
            text = f"view {event['view']}: {members} ({event['reason']})"
            if not is_initial_view:
                marks.append(Mark(kind="view", at_ns=at_ns, step=step, text=text))
            is_initial_view = False
        elif kind in _MARK_KINDS:
            marks.append(Mark(kind=_MARK_KINDS[kind], at_ns=at_ns, step=event["step"], text=_describe_mark(event)))
    return tuple(sorted(marks, key=lambda mark: (mark.at_ns, mark.step, mark.kind)))


def _describe_mark(event: dict[str, Any]) -> str:
    if event["kind"] == "TrainRollback":
        return f"rollback to step {event['step']}, generation {event['generation']}"
    peer = f"{event['peer']} " if event.get("peer") else ""
    return f"{_MARK_KINDS[event['kind']]}: {peer}{event['why']}"


def windows_of(scenario: Scenario, steps: Sequence[ReportedStep]) -> tuple[FaultWindow, ...]:
    """Return the period in which each of the scenario's faults is active."""
    windows = []
    mutations = scenario.mutations
    for index, mutation in enumerate(mutations):
        if not _opens_window(mutation):
            continue
        until = _end_time_ns(mutation, mutations[index + 1 :], scenario.duration_ns)
        windows.append(
            FaultWindow(
                kind=kind_of(mutation),
                text=_describe_fault(as_table(mutation)),
                from_ns=mutation.at_ns,
                until_ns=until,
                from_step=_position_on_step_axis(mutation.at_ns, steps),
                until_step=_position_on_step_axis(until, steps),
            )
        )
    return tuple(windows)


def _opens_window(mutation: Mutation) -> bool:
    kind = kind_of(mutation)
    if kind.startswith("clock_"):
        # Setting the offset or the drift to zero is a repair.
        table = as_table(mutation)
        return bool(table.get("offset_ns") or table.get("drift_ppm"))
    return kind not in ("heal", "peer_resurrect", "worker_exit")


def _end_time_ns(fault: Mutation, later_mutations: Iterable[Mutation], run_end_ns: int) -> int:
    """Return when a fault expires, is repaired or reaches the end of the run, whichever comes first."""
    end_ns = run_end_ns
    table = as_table(fault)
    if "duration_ns" in table:
        end_ns = min(end_ns, fault.at_ns + table["duration_ns"])

    kind = kind_of(fault)
    # A clock fault lasts until the same setting is changed again.
    ending_kind = kind if kind.startswith("clock_") else _ENDED_BY.get(kind)
    peer = getattr(fault, "peer", None)
    for mutation in later_mutations:
        if kind_of(mutation) == ending_kind and getattr(mutation, "peer", None) == peer:
            return min(end_ns, mutation.at_ns)
    return end_ns


def _describe_fault(table: dict[str, Any]) -> str:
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


def _position_on_step_axis(at_ns: int, steps: Sequence[ReportedStep]) -> float:
    """Convert a time to a fractional step number, by interpolating between the neighbouring steps."""
    if not steps:
        return 0.0
    index = bisect_left(steps, at_ns, key=lambda step: step.at_ns)
    if index == 0:
        return float(steps[0].step)
    if index == len(steps):
        return float(steps[-1].step)
    before = steps[index - 1]
    after = steps[index]
    if after.step <= before.step:  # There was a rollback in between.
        return float(before.step)
    return round(before.step + (at_ns - before.at_ns) / (after.at_ns - before.at_ns), 3)
