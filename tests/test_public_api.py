"""The public names: they exist, they load lazily, and a type checker finds mistakes in their use."""

import inspect
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import simharness as sim
from simharness.search.faults.allowed import Faults
from simharness.search.faults.kinds import FaultOptions
from simharness.stateful.strategies import _MeshOptions
from simharness.support.public_names import origins, public_modules

ROOT = Path(__file__).parent.parent
NAMESPACES = [module for module in public_modules() if module != "simharness"]

_PROJECT = """
import msgspec
import simharness as sim
import simharness.extension
from simharness.host import Send

class Host:
    def __init__(self, context: sim.host.HostContext) -> None:
        self.id, self.kind_tag = context.host_id, "mine"
    def tick(self, now_ns: int) -> list[sim.host.Action]:
        return []
    def recv(self, message: sim.host.HostMessage, now_ns: int) -> list[sim.host.Action]:
        return [sim.host.Send(message.sender, message.message)] if isinstance(message, sim.host.Received) else []
    def snapshot(self) -> bytes:
        return b"{}"

JSON = sim.JsonKind("json", Host)

class Mine(sim.extension.Kind):
    kind_tag = "mine"
    codec = JSON.codec
    accepts = (*sim.extension.Kind.accepts, sim.fault.PeerSlow)
    class Config(msgspec.Struct):
        quorum: int = 2
    def new(self, context: sim.host.HostContext) -> sim.host.Host:
        return Host(context)

class Wrong(sim.extension.Kind):
    ticks = "no"  # assignment

sim.faults(sim.fault.Restart, peers=[JSON], duration_ms=sim.ints(1, 2))
sim.meshes({JSON: 2, Mine(): sim.ints(1, 2)}, shape="ring", link=sim.links(latency_ms=3))
Wrong()  # abstract
sim.RESTRAT  # attr-defined
sim.faults(sim.fault.Restart, duration=sim.ints(1, 2))  # call-arg
sim.meshes(JSON, peer=3)  # call-arg
sim.strategies.relayed(JSON, peer=3)  # call-arg
sim.meshes(JSON, shape="rings")  # arg-type
sim.host.Sned  # attr-defined
simharness.Send  # attr-defined
simharness.extension.Plugin(kind={})  # call-arg
Send()  # call-arg
sim.strategies.relayed(JSON, tick_ms="3")  # arg-type
sim.links(latency=3)  # call-arg
sim.strategies.scenarios(sim.meshes())  # arg-type
"""


def test_every_public_name_exists() -> None:
    """The list is read from the source, so a name that moved would fail only at its first use."""
    assert {"JsonKind", "host", "extension"} < set(sim.__all__)
    for module in public_modules():
        assert origins(module)
        for name in origins(module):
            getattr(import_module(module), name)


def test_each_top_level_module_is_a_namespace() -> None:
    """Otherwise `sim.NAME` would work only after another module has imported it."""
    modules = {f"simharness.{file.stem}" for file in ROOT.glob("simharness/[a-z]*.py")}
    assert modules == set(NAMESPACES)


@pytest.mark.parametrize("namespace", NAMESPACES)
def test_the_error_for_a_name_in_a_namespace_says_where_it_is(namespace: str) -> None:
    """The message names exactly one place, so no name is exported twice."""
    for name in origins(namespace):
        with pytest.raises(AttributeError, match=f"'{name}'. Use `{namespace}.{name}`$"):
            getattr(sim, name)


def test_an_unknown_name_is_an_error() -> None:
    with pytest.raises(AttributeError, match="has no attribute 'RESTRAT'"):
        _ = sim.RESTRAT


def test_the_names_of_a_host_load_neither_hypothesis_nor_the_engine() -> None:
    """`simharness check` imports the module of a user's kind."""
    names = "sim.host.Send, sim.extension.Kind, sim.JsonKind, sim.check, sim.checks.is_linearizable, sim.scenario, sim.errors"
    code = f"import sys, simharness as sim; {names}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert not {"hypothesis", "simharness.simulator.engine"} & set(loaded.split())


def test_typed_options_name_the_arguments_that_they_pass_on() -> None:
    """A new argument that is missing here would be a false alarm of the type checker."""
    assert (
        "kinds",
        "peers",
        "is_default",
        *FaultOptions.__annotations__,
        "leader",
        "is_limited",
        "from_ms",
    ) == Faults.__struct_fields__
    assert {"kind", "shape", *_MeshOptions.__annotations__} == set(inspect.signature(sim.meshes).parameters)


@pytest.mark.slow
def test_mypy_reports_the_mistakes_of_a_project_and_nothing_else(tmp_path: Path) -> None:
    """Each line with a comment has the error that the comment names."""
    pytest.importorskip("mypy")
    file = tmp_path / "project.py"
    file.write_text(_PROJECT, "utf-8")
    options = ["--strict", "--follow-imports=silent", "--cache-dir", str(tmp_path / "cache")]
    command = [sys.executable, "-m", "mypy", *options, str(file)]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    lines = enumerate(_PROJECT.splitlines(), 1)
    expected = [(str(number), line.partition("  # ")[2]) for number, line in lines if "  # " in line]
    assert re.findall(r"project\.py:(\d+): error: .* \[([\w-]+)\]", output) == expected, output
