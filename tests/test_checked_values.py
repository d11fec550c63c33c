"""Public classes check their arguments against their annotations, at the line that gives them."""

import copy
import inspect
import pickle
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypedDict

import numpy as np
import pytest
from msgspec.structs import force_setattr, replace

import simharness as sim
from simharness.simulator.plugins.registry import assertion_class, assertion_table, check_names
from simharness.simulator.scenario_files.named_check import import_check
from simharness.support.checked import types_of
from simharness.support.errors import ArgumentTypeError
from simharness.support.public_names import origins, public_modules
from simharness.systems.swim import membership
from simharness.systems.swim.assertions import NoFlapWhileProbesOk, SelfIncarnationBounded

if TYPE_CHECKING:
    from decimal import Decimal

UNCHECKED = {
    "the harness builds it, or it has no arguments": """
        World Run Event Trace Node Client Verdict Checker SnapshotView IdleTicks Topology RecordingClient
        Clock Command HostContext HostRng Stream Timer Received SendFailed SlowedDown TimerFired
        ProcessExited TerminationRequested WorkerExited
    """,
    "`sim.service` and `sim.system` build it, and check their arguments": "Service ServiceSystem",
    "built for each message or event, and checked by the code that receives it": """
        Send Wire RecordEvent ScheduleTimer Answer Halt EvidenceRef CheckResult
    """,
}
BASES_WITH_ATTRIBUTES = {
    sim.SimulationMachine: "max_examples",
    sim.extension.HostKindConformance: "tick_period_ns",
    sim.extension.Kind: "ticks",
    sim.extension.SweepTarget: "options",
    sim.workloads.Workload: "calls",
}


def public_classes() -> list[type]:
    modules = [*public_modules(), "simharness.systems.training.pytorch"]
    values = [getattr(import_module(module), name) for module in modules for name in origins(module)]
    values += [getattr(membership, name) for name in membership.__all__]
    values += [assertion_class(kind) for kind in assertion_table()]
    values += [import_check(name) for name in check_names()]
    classes = [value for value in dict.fromkeys(values) if inspect.isclass(value)]
    exempt = " ".join(UNCHECKED.values()).split()
    assert set(exempt) <= {cls.__name__ for cls in classes}
    return [
        cls
        for cls in classes
        if cls.__name__ not in exempt
        and not issubclass(cls, BaseException | sim.SimulationMachine)
        and not getattr(cls, "_is_protocol", False)
        and cls not in BASES_WITH_ATTRIBUTES
    ]


def template_methods() -> list[Any]:
    members = [getattr(cls, name) for cls in public_classes() for name in dir(cls) if not name.startswith("_")]
    return [
        member
        for member in members
        if getattr(member, "__annotations__", {}).get("return") is sim.extension.AssertionTemplate
    ]


class Wrong:
    """Fits no annotation but `Any`."""

    __hash__ = None


@pytest.mark.parametrize("target", [*public_classes(), *template_methods()], ids=lambda target: target.__qualname__)
def test_each_public_class_and_template_checks_its_arguments(target):
    """A new class needs `CheckedStruct` or `@checked`, or else an entry in `UNCHECKED`."""
    parameters = inspect.signature(target).parameters
    if not parameters:
        return
    with pytest.raises(ArgumentTypeError, match=rf"{target.__name__}\(\w+\): must be .*, not <Wrong>"):
        target(**dict.fromkeys(parameters, Wrong()))
    if hasattr(target, "__struct_fields__"):
        assert set(parameters) <= set(types_of(target, has_bounds=True)), "an annotation cannot be evaluated"


@pytest.mark.parametrize(("base", "name"), BASES_WITH_ATTRIBUTES.items())
def test_a_subclass_checks_its_attributes(base, name):
    with pytest.raises(TypeError, match=rf"Mine.*{name}.*must be"):
        type("Mine", (base,), {"__module__": __name__, name: "no"})


def read(**fields):
    return sim.checks.Operation(**{"client": "b", "call": "read", "result": 7, "start": 5, "end": 6} | fields)


class Quorum(sim.extension.Assertion, frozen=True, tag="tests.test_checked_values:Quorum"):
    size: int

    def __post_init__(self):
        assert self.size < 10

    @staticmethod
    def of_all(*, extra: int):
        return extra


class Evict(sim.fault.NodeFault, frozen=True):
    order: Literal["oldest", "newest"] = "oldest"


class Limits(TypedDict):
    high: int


class Transfers(sim.workloads.Register):
    def __init__(self, paths: Sequence[Path] = (), delta: int = 0, limits: Limits | None = None, fee: "Decimal" = 0):
        del paths, delta, limits, fee


@pytest.mark.parametrize(
    ("create", "message"),
    [
        (lambda: read(is_refused="False"), r"Operation\(is_refused\): must be True or False, not 'False'"),
        (lambda: read(start="9"), r"Operation\(start\): must be a number, not '9'"),
        (lambda: replace(read(), is_refused=1), r"Operation\(is_refused\)"),
        (lambda: SelfIncarnationBounded.each_peer(max_value="15"), r"Bounded.each_peer\(max_value\): .*, not '15'"),
        (lambda: SelfIncarnationBounded.each_peer(max_value=-1), "must be an integer of at least 0 .*, not -1"),
        (lambda: NoFlapWhileProbesOk.each_peer(suspicion_timeout_ms=0), "^NoFlapWhileProbesOk.* at least 1"),
        (lambda: sim.EventCount(event_kind="Done", max="0"), r"EventCount\(max\): .*, or None, not '0'"),
        (lambda: sim.EventCount(event_kind="Done", max=True), "not True"),
        (lambda: sim.checks.EventRate(event_kind="Done", window_ns=0, max_per_window=1), "at least 1"),
        (lambda: sim.fault.Restart(peers="once", down_ns=1), "a list in which each item is a string, not 'once'"),
        (lambda: sim.fault.Restart(peers={"a", "b"}, down_ns=1), r"Restart\(peers\)"),
        (lambda: sim.fault.PeerPause(peer="a", duration_ns=1e9), "not 1000000000.0"),
        (lambda: sim.fault.Triggered(after={"event": "Done"}, mutation=sim.fault.Heal()), "must be an `After`"),
        (lambda: sim.links(loss_ppm=2_000_000), "from 0 to 1000000, or a strategy"),
        (lambda: sim.checks.Judgement("pass", ""), "one of 'Pass', 'Fail', 'Inconclusive'"),
        (lambda: sim.checks.with_parameters(sim.linearizable, max_steps="9"), r"linearizable\(max_steps\)"),
        (lambda: sim.total_queue([], [], exactly_once="False"), r"total_queue\(exactly_once\)"),
        (lambda: sim.workloads.Queue(in_order="no"), r"Queue\(in_order\)"),
        (lambda: sim.workloads.Call("read", "key"), r"Call\(parameters\)"),
        (lambda: membership.Member("swim", settle_ms=99), r"Member\(settle_ms\): .* at least 100, not 99"),
        (lambda: sim.service("api", executable="False"), r"sim.service\(executable\): must be True or False"),
        (lambda: sim.system(env_file=3), r"sim.system\(env_file\)"),
        (lambda: Quorum("3"), r"Quorum\(size\)"),
        (lambda: Quorum.of_all(extra="1"), r"Quorum.of_all\(extra\)"),
        (lambda: Evict(peer="a", order="old"), r"Evict\(order\): must be one of 'oldest', 'newest', not 'old'"),
        (lambda: Transfers(["a"]), r"Transfers\(paths\)"),
    ],
)
def test_a_wrong_value_is_refused(create, message):
    with pytest.raises(sim.errors.InputError, match=message) as caught:
        create()
    assert isinstance(caught.value, TypeError)
    assert caught.traceback.filter(caught)[-1].path == Path(__file__)


def test_equivalent_values_are_accepted():
    restart = sim.fault.Restart(peers=["a"], down_ns=np.int64(5))
    assert (restart.peers, type(restart.down_ns)) == (("a",), int)
    assert read(start=np.float32(1), end=np.int64(2), is_refused=np.False_).is_ok
    assert sim.fault.ClockOffset(peer="a", offset_ns=-1)
    assert sim.scenario.SnapshotDecl(at_ns=2**64 - 1)
    assert sim.workloads.Register(range(3))
    assert sim.workloads.Lock(2)
    assert Transfers([Path("a")], delta=-1, limits={"high": 1}, fee=1)


def test_a_copy_is_not_checked_again():
    """A stored file may hold a value that a user cannot give, and workers get their scenarios pickled."""
    stored = sim.EventCount(event_kind="Done", min=1)
    force_setattr(stored, "min", -1)
    assert pickle.loads(pickle.dumps(stored)) == copy.deepcopy(stored) == stored  # noqa: S301  # our own bytes
