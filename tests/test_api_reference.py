"""Each public name is in the API reference once, and has a docstring with an example that works."""

import ast
import doctest
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from re import findall
from textwrap import indent
from types import ModuleType

import pytest

import simharness as sim
from docs.api_source import LISTED, find
from simharness.processes.shared.service_events import TEST_RETURNED
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.assertions import worst_outcome
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.code_reference import load_reference
from simharness.support.public_names import origins, public_modules
from simharness.systems.swim import assertions
from tests.documents import block
from tests.processes.executable.support import what_is_missing
from tests.services.random_runs import random_runs

PAGE = "docs/reference/api.md"
MAIN_CLASSES = (
    "SimulationMachine",
    "Node",
    "Client",
    "World",
    "Trace",
    "Run",
    "host.HostContext",
    "host.Disk",
    "extension.Kind",
)


def examples(text: str) -> list[doctest.Example]:
    return doctest.DocTestParser().get_examples(text)


def code(text: str) -> str:
    return "".join(example.source for example in examples(text))


DOCSTRINGS = {name: find(name).docstring for name in LISTED}
DOCSTRINGS |= {f"{name}.{member.name}": member.docstring for name in LISTED for member in find(name).members}
IN_A_SERVICE_TEST = [name for name in DOCSTRINGS if name.startswith("World.")]


def test_the_page_lists_each_public_name_once() -> None:
    exported = [f"{module}.{name}" for module in public_modules() for name in origins(module)]
    exported += [f"{assertions.__name__}.{name}" for name in assertions.__all__]
    assert sorted(f"simharness.{name}" for name in LISTED) == sorted(exported)


def test_each_public_name_has_a_description_and_an_example() -> None:
    assert [name for name in LISTED if not examples(DOCSTRINGS[name]) or DOCSTRINGS[name].startswith("Example")] == []
    assert [name for name, text in DOCSTRINGS.items() if text.startswith("What ")] == []


@pytest.mark.parametrize("name", MAIN_CLASSES)
def test_the_members_of_a_main_class_are_documented(name: str) -> None:
    """Each has a docstring. An example of the class or of a member uses each method."""
    members = find(name).members
    assert members
    assert [member.name for member in members if not member.docstring] == []
    used = findall(r"(?:\.|def )(\w+)", code(DOCSTRINGS[name]) + "".join(code(member.docstring) for member in members))
    assert [member.name for member in members if type(member.node) is ast.FunctionDef and member.name not in used] == []


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The files of the page, in the working directory."""
    directory = tmp_path_factory.mktemp("api")
    for file in ("kv.py", "kv.toml", "example.py"):
        directory.joinpath(file).write_text(block(PAGE, "file", file).text, "utf-8")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        patch.syspath_prepend(directory)
        patch.setattr(KINDS, "_by_name", dict(KINDS._by_name))
        yield directory
    for module in ("kv", "example", "world_example", "decorator_example"):
        sys.modules.pop(module, None)


def fresh_module() -> ModuleType:
    """Import `example.py` again. An example runs in it, so that `example:NAME` names what the example defines."""
    sys.modules.pop("example", None)
    return import_module("example")


@pytest.mark.parametrize(
    "name", [name for name, text in DOCSTRINGS.items() if examples(text) and name not in IN_A_SERVICE_TEST]
)
def test_an_example_works(name: str, project: Path) -> None:
    """It prints what it shows. A property that it defines runs once, because a class body alone runs no rule."""
    names = vars(fresh_module())
    test = doctest.DocTest(examples(DOCSTRINGS[name]), {}, name, None, None, None)
    test.globs = names
    report: list[str] = []
    runner = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS)
    runner.run(test, out=report.append, clear_globs=False)
    assert not report, "".join(report)
    for value in list(names.values()):
        if isinstance(value, type) and issubclass(value, sim.SimulationMachine) and value.__module__ == "example":
            example = SeededExamples(name, value).example(0).ran
            assert example.run.abort is None
            assert worst_outcome(example.run.verdicts) != "Fail"


@pytest.mark.slow
def test_the_examples_of_service_tests_pass(project: Path) -> None:
    """Each runs once, with real services. The examples of the methods of `World` form one test function, but for three."""
    alone = "World.check_consistency"  # it allows no other block in its test
    with_own_system = "World.run"
    with_redis = "World.check_workload"
    combined = [name for name in IN_A_SERVICE_TEST if name not in (alone, with_own_system, with_redis)]
    body = indent("".join(code(DOCSTRINGS[name]) for name in combined), "    ")
    head = "import simharness as sim\nfrom hypothesis import strategies as st\n"
    files = {
        "world_example.py": f"{head}{code(DOCSTRINGS['World'])}@sim.test(web)\ndef test_methods(world):\n{body}",
        "decorator_example.py": head + code(DOCSTRINGS["test"]),
    }
    if not what_is_missing((), ()):
        files["check_example.py"] = files["world_example.py"].replace(body, indent(code(DOCSTRINGS[alone]), "    "))
        files["run_example.py"] = head + code(DOCSTRINGS[with_own_system])
    if not what_is_missing(("redis-server",), ("redis",)):
        files["workload_example.py"] = head + code(DOCSTRINGS[with_redis])
    for file, text in files.items():
        project.joinpath(file).write_text(text, "utf-8")
        for function in findall(r"def (test_\w+)", text):
            run = next(random_runs(load_reference(f"{file}:{function}")))
            assert (run.abort, worst_outcome(run.verdicts)) == (None, "Pass"), run.trace.of_kind("ProgramFailed")
            assert run.trace.of_kind(TEST_RETURNED)
