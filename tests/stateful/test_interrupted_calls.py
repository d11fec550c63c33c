"""A disk crash interrupts a call: the report says so, and the host of the documentation passes."""

from itertools import pairwise

import pytest

import simharness as sim
from simharness.report.html.run_page import history_of
from simharness.report.story.run_report import record_run
from simharness.search.judge_run import judge_example, run_example
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import loads
from tests.documents import block
from tests.stateful.running import explore

_DOCUMENTED = {"sim": sim}
exec(block("docs/reference/hosts.md", "test", "crash").text, _DOCUMENTED)  # noqa: S102


class Returning(_DOCUMENTED["Journal"]):
    def tick(self, now_ns):
        return list(super().tick(now_ns))


JOURNAL = sim.JsonKind(f"{__name__}:JOURNAL", _DOCUMENTED["Journal"])
RETURNING = sim.JsonKind(f"{__name__}:RETURNING", Returning)
ON_WALL_CLOCK = sim.JsonKind(f"{__name__}:ON_WALL_CLOCK", _DOCUMENTED["Journal"])
ON_WALL_CLOCK.uses_wall_clock = True


@sim.check
def no_gap(run):
    """The log never shrinks, and no more than one write is without an event."""
    lengths = [event for event in run.events if event.kind in {"Stored", "Recovered"}]
    steps = [(after, after.event["length"] - before.event["length"]) for before, after in pairwise(lengths)]
    return sim.CheckResult(len(steps), [event for event, step in steps if step not in {0, 1}])


def machine_of(kind, examples=20):
    class NoGap(sim.SimulationMachine):
        scenarios, faults, assertions = sim.meshes(kind, peers=1), sim.faults(sim.fault.DiskCrash), (no_gap,)
        max_duration_ms, max_examples = 1_000, examples

    return NoGap


def crash_at_second_sync(kind) -> str:
    return f"""
name = "crash"
seed = 0
duration_ns = 1_000_000_000
peers = [{{ id = "a", kind = "{kind.kind_tag}" }}]
assertions = [{{ kind = "{__name__}:no_gap" }}]
mutations = [
    {{ at_ns = 1, kind = "clock_offset", peer = "a", offset_ns = 5 }},
    {{ at_ns = 300_000_000, kind = "disk_crash", peer = "a", nth = 4, duration_ns = 300_000_000, kept_ppm = 1_000_000 }},
]
"""


@pytest.mark.parametrize(("kind", "code"), [(JOURNAL, 0), (ON_WALL_CLOCK, 0), (RETURNING, 1)])
def test_yielded_events_survive_a_crash_and_a_failure_names_the_call(simharness, kind, code):
    """Each run records the interrupted call. Only a failure has the note."""
    simharness.directory.joinpath("crash.toml").write_text(crash_at_second_sync(kind))
    done = simharness("run", "crash.toml", "--out", "out", "--no-page")
    assert (done.code, "a disk fault crashed a during a call at 3" in done.out) == (code, bool(code)), done
    assert simharness.directory.joinpath("out/events.ndjson").read_text().count('"CallInterrupted"') == 1


class Receiver:
    def __init__(self, context):
        self.context = context

    def start(self, now_ns):
        if "log" in self.context.disk.list():
            raise ValueError("cannot recover")
        return [sim.host.Send("b", {"kind": "store"})] if self.context.host_id == "a" else []

    def recv(self, message, now_ns):
        sim.host.write_atomically(self.context.disk, "log", b"x")
        return []


class ReceivingNode(sim.Node):
    def on_start(self):
        if self.id == "a":
            self.send("b", "store")

    def on_store(self, sender):
        self.disk.write("data", b"x")


RECEIVER = sim.JsonKind(f"{__name__}:RECEIVER", Receiver)
RECEIVING_NODE = sim.JsonKind(f"{__name__}:RECEIVING_NODE", ReceivingNode)


def crash_in_handler(kind) -> str:
    return f"""
name = "crash"
seed = 0
duration_ns = 1_000_000_000
peers = [{{ id = "a", kind = "{kind.kind_tag}" }}, {{ id = "b", kind = "{kind.kind_tag}" }}]
meshes = [{{}}]
assertions = [{{ kind = "event_count", event_kind = "CallInterrupted", max = 0 }}]
mutations = [{{ at_ns = 0, kind = "disk_crash", peer = "b", nth = 1, duration_ns = 300_000_000 }}]
"""


@pytest.mark.parametrize("kind", [RECEIVER, RECEIVING_NODE])
def test_the_message_of_an_interrupted_call_has_arrived(kind):
    kinds = Kinds()
    view, _ = record_run(loads(crash_in_handler(kind), kinds), kinds, "")
    (text,) = [row.text for row in history_of(view, kinds).rows if row.where == "a to b"]
    assert "arrived, and the host crashed while handling it" in text


def test_the_faults_of_an_aborted_run_count():
    """The restart at the end is never applied."""
    kinds = Kinds()
    restarts = ", ".join(
        f'{{ at_ns = {at_ms}_000_000, kind = "restart", peers = ["b"], down_ns = 1 }}' for at_ms in (500, 900)
    )
    text = crash_in_handler(RECEIVER).partition("assertions")[0] + f"mutations = [{restarts}]"
    result = judge_example(run_example(loads(text, kinds), kinds), kinds, twice=False)
    assert (result.outcome, result.counters["restart"]) == ("Abort", 1)


@pytest.mark.slow
def test_the_documented_host_passes_and_the_report_of_another_names_the_call():
    """The other host returns its events at the end of the call."""
    stats, error = explore(machine_of(JOURNAL))
    assert (error, stats.counters["disk_crash"] > 0) == (None, True)
    _, error = explore(machine_of(RETURNING, 1_000))  # one example in fifty fails
    assert "note: a disk fault crashed a during a call" in str(error)
