"""The reference of scenarios and bundles: every example loads, and every key, kind and file is described."""

import re
from importlib import import_module
from pathlib import Path

import orjson
import pytest

import simharness as sim
from simharness.simulator.bundle.event_encoding import encode_line
from simharness.simulator.bundle.manifest import Manifest
from simharness.simulator.engine.execution import MAX_MESSAGES
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import run_to_bundle, simulate
from simharness.simulator.scenario.links import LinkPolicy, RelayDecl
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, SnapshotDecl
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import load, loads
from simharness.simulator.scenario_files.merged_tables import ARRAYS, SCALARS, TABLES
from simharness.simulator.scenario_files.schema import spec_of
from simharness.systems.raft.kind import RaftConfig
from simharness.systems.swim.kind import SwimTable
from simharness.systems.training.kind_config import TrainingTable
from tests.documents import ROOT, block, blocks
from tests.faults import FAULTS, MUTATION_TYPES
from tests.simulator.checks.registered import ASSERTION_TYPES

SCENARIO = "docs/reference/scenario.md"
KINDS = "docs/reference/kinds.md"
FAULT_PAGE = "docs/reference/faults.md"
CHECKS = "docs/reference/checks.md"
BUNDLE = "docs/reference/bundle.md"
EXAMPLES = {
    f"{Path(page).stem}-{item.line}": item
    for page in (SCENARIO, KINDS, FAULT_PAGE, CHECKS)
    for item in blocks(page)
    if item.kind in ("toml", "file")
}
"""A block marked `over NAME` extends that file. Each other one is a whole file."""
FILES = {item.name.split()[-1]: item.text for item in EXAMPLES.values() if not item.name.startswith("over ")}


def words(page: str) -> set[str]:
    """Return every word that the prose and the tables of a page have in backticks."""
    prose = re.sub(r"(?ms)^```.*?^```$", "", ROOT.joinpath(page).read_text("utf-8"))
    return {word for span in re.findall(r"`([^`\n]+)`", prose) for word in re.findall(r"\w+", span)}


def keys(*tables: type) -> set[str]:
    return {key for table in tables for key in spec_of(table).fields}


@pytest.mark.parametrize("name", EXAMPLES)
def test_every_example_loads(name: str, tmp_path: Path) -> None:
    example, kinds = EXAMPLES[name], Kinds()
    base = f'[base]\nextends = "{example.name.split()[-1]}"\n' if example.name.startswith("over ") else ""
    for file, text in (FILES | {"example.toml": example.text + base}).items():
        tmp_path.joinpath(file).write_text(text, "utf-8")
    scenario = load(tmp_path / "example.toml", kinds).scenario
    assert loads(emit(scenario), kinds) == scenario


def test_every_key_is_described() -> None:
    tables = keys(PeerDecl, RelayDecl, MeshDecl, LinkDecl, SnapshotDecl, LinkPolicy)
    assert not {*tables, *SCALARS, *TABLES, *ARRAYS, "extends", "period_ns"} - words(SCENARIO)


def test_every_fault_is_described() -> None:
    """The overview has its class and its kind. Its own row has its fields."""
    text = ROOT.joinpath(FAULT_PAGE).read_text("utf-8")
    overview = re.findall(r"^\| `([A-Z]\w+)`, `(\w+)` \|", text, re.MULTILINE)
    assert sorted((getattr(sim.fault, name).kind, kind) for name, kind in overview) == sorted(
        zip(FAULTS, FAULTS, strict=True)
    )
    for mutation in MUTATION_TYPES:
        if (kind := kind_of(mutation)) in FAULTS:
            cells = " ".join(re.findall(rf"^\| `{kind}` \|([^|<]*)", text, re.MULTILINE))
            assert set(re.findall(r"`(\w+)`", cells)) - {"false"} == keys(mutation) - {"at_ns", "kind"}, kind
    assert not keys(*MUTATION_TYPES) - words(FAULT_PAGE)


def test_every_assertion_and_check_is_described() -> None:
    modules = (
        "simulator.checks.histories.run_checks",
        "systems.raft.checks",
        "systems.swim.checks",
        "systems.swim.protocol_checks",
    )
    sources = [Path(import_module(f"simharness.{name}").__file__).read_text("utf-8") for name in modules]
    checks = [name for source in sources for name in re.findall(r"^@check.*\ndef (\w+)", source, re.MULTILINE)]
    assert {"linearizable", "leader_stays", "healthy_cluster", "traffic_settles"} <= set(checks)
    assert not {*checks, *map(kind_of, ASSERTION_TYPES), *keys(*ASSERTION_TYPES)} - words(CHECKS)


def test_every_host_kind_is_described() -> None:
    """The fields of a kind are those of its table, or those that the examples resolve to."""
    kinds = Kinds()
    examples = [loads(text, kinds) for text in FILES.values() if "[base]" not in text]
    resolved = {field for scenario in examples for peer in scenario.peers for field in peer.kind_config}
    declared = {field for table in (SwimTable, TrainingTable, RaftConfig) for field in table.__struct_fields__}
    assert not {*resolved, *declared, *kinds.names()} - words(KINDS)


def test_the_files_of_a_bundle(tmp_path: Path) -> None:
    """The page lists exactly the files of a bundle, and names their fields."""
    tmp_path.joinpath("mesh.toml").write_text(FILES["mesh.toml"], "utf-8")
    kinds = Kinds()
    bundle = run_to_bundle(
        load(tmp_path / "mesh.toml", kinds), tmp_path / "out", kinds, max_messages=MAX_MESSAGES
    ).bundle
    files = [path.relative_to(bundle).as_posix() for path in bundle.rglob("*") if path.is_file()]
    listed = {line.split()[0] for line in block(BUNDLE, "bundle", "files").text.splitlines()}
    assert {re.sub(r"/\w+/\d+", "/<host>/<n>", file) for file in files} == listed
    message = orjson.loads(bundle.joinpath("messages.ndjson").read_bytes().splitlines()[0])
    verdict = orjson.loads(bundle.joinpath("verdicts.json").read_bytes())[0]
    assert not {*message, *verdict, *Manifest.__annotations__, *ENGINE_EVENTS} - words(BUNDLE)


def test_the_events_are_those_of_a_run() -> None:
    played = simulate(load(ROOT / "scenarios/raft/forgotten_vote.toml", Kinds()).scenario, Kinds())
    lines = {encode_line(record).decode() for record in played.ordered.events}
    assert set(block(BUNDLE, "bundle", "events").text.splitlines(keepends=True)) <= lines
