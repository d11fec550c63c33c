"""Compares the two drivers of a seed: the plain loop of a batch, and the engine (section 20 of the design)."""

from collections.abc import Iterable
from typing import Final

import msgspec
import tomli_w

from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario_files.loader import loads
from simharness.systems.supervisor.world.minimise import engine_document
from simharness.systems.supervisor.world.params import SHAPES, Shape
from simharness.systems.supervisor.world.runner import run

_WHOLE: Final = "supervisor_sample"


class Apart(msgspec.Struct, frozen=True, kw_only=True):
    """A seed about which two ways to run or to judge it differ."""

    seed: int
    shape: Shape
    what: str


def apart(seeds: Iterable[int], shapes: Iterable[Shape] = SHAPES) -> tuple[Apart, ...]:
    """Return where the ways differ; nothing if they agree about every seed in every shape."""
    found = [(seed, shape, difference(seed, shape)) for shape in shapes for seed in seeds]
    return tuple([Apart(seed=seed, shape=shape, what=what) for seed, shape, what in found if what])


def difference(seed: int, shape: Shape) -> str:
    """Return what the ways to run and to judge a seed differ in; empty if they agree."""
    direct = run(seed, shape)
    text = tomli_w.dumps(engine_document(_WHOLE, direct, {"shape": shape}))
    played = simulate(loads(text, Kinds(), name=_WHOLE), Kinds())
    engine = _trace_hash(played)
    if direct.violated is None and engine != direct.trace_hash:
        return (
            f"the direct driver has the trace {direct.trace_hash}, the engine {engine or 'none, for it did not settle'}"
        )
    after = played.verdicts
    stream = StreamingEvaluator(played.scenario)
    for record in played.records:
        stream.observe(record)
    if [one.outcome for one in stream.close(played.termination.at_ns)] != [one.outcome for one in after]:
        return "the assertions differ between the stream and the finished run"
    expected = "Pass" if direct.violated is None else "Fail"
    return "".join(
        [f"{one.kind}: {one.outcome}, not {expected}: {one.note}" for one in after if one.outcome != expected]
    )


def _trace_hash(played: Run) -> str | None:
    """Return the hash with which the world of an engine run has settled."""
    events = [record.event for record in played.records if isinstance(record, EventRecord)]
    return next((str(event["trace_hash"]) for event in events if event["kind"] == "SupervisorSettled"), None)
