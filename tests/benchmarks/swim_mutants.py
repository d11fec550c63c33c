"""Mutation testing: how many one-line changes of SWIM's algorithm do its properties find?

    python -m tests.benchmarks.swim_mutants [--mutants 200] [--seed 0] [--percent 100]

mutmut (extra `bench`) generates the mutants. Its runner would start pytest, and so search and shrink again for each mutant. This
one draws the examples once. A forked process runs those that execute the changed line, and stops at the first failure.
"""

# ruff: noqa: T201  # a command that prints

import argparse
import gc
import os
import pickle
import resource
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import chdir
from functools import partial
from hashlib import sha256
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import indent
from time import process_time
from typing import Any, NamedTuple

import coverage
import libcst
from mutmut.mutation.file_mutation import create_mutations

from simharness.simulator.engine.execution import Limits
from simharness.simulator.engine.records import SnapshotRecord
from simharness.simulator.plugins import registry
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.machine import property_named
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.errors import SimharnessError
from simharness.systems.swim.system import SYSTEM

PACKAGE = "simharness.systems.swim"
FOLDER = Path(import_module(PACKAGE).__path__[0])
NOT_ALGORITHM = (
    *("__init__", "bugs", "cache", "checks", "config", "diagnostics", "host", "host_codec", "ids", "introspector"),
    *("kind", "messages", "operations", "properties", "strategies", "system", "wire", "wire_schema"),
)
"""How the names of these modules end: the adapter, the codec, the data types and the means of testing."""
KILLED = ("failed", "aborted", "hung")
MAX_BYTES = 2**32


class Mutant(NamedTuple):
    """One change of one module."""

    name: str
    """A digest of the function's name and the change. It stays the same if other code changes."""
    module: str
    function: str
    line: int
    lines: range
    """An example can show the change only if it executes one of these."""
    change: str
    source: Callable[[], str]


class Example(NamedTuple):
    """An example of a property, and its run without a mutant."""

    property_name: str
    number: int
    text: str
    limits: Limits
    digest: str
    size: int
    lines: dict[str, set[int]]


def mutants_of(path: Path) -> Iterator[Mutant]:
    """Yield all mutants of the functions of a module."""
    text = path.read_text("utf-8")
    with TemporaryDirectory() as directory, chdir(directory):
        Path("src").mkdir()  # mutmut reads its settings from the working directory, and needs a folder of sources
        tree, mutations, *_ = create_mutations(str(path), text)
    positions = libcst.MetadataWrapper(tree, unsafe_skip_copy=True).resolve(libcst.metadata.PositionProvider)
    seen: Counter[str] = Counter()
    for mutation in mutations:
        function, old, new = mutation.contained_by_top_level_function, mutation.original_node, mutation.mutated_node
        if not isinstance(function, libcst.FunctionDef):
            continue
        span, body = positions[old], positions[function.body]
        is_default = span.start.line < body.start.line  # of a parameter
        lines = range(body.start.line, body.end.line + 1) if is_default else range(span.start.line, span.end.line + 1)
        change = " -> ".join(" ".join(tree.code_for_node(node).split()) for node in (old, new))
        key = f"{path.stem} {function.name.value} {change}"
        seen[key] += 1
        name = sha256(f"{key} {seen[key]}".encode()).hexdigest()[:6]
        source = partial(_changed_source, tree, text, function, positions[function], mutation)
        yield Mutant(name, path.stem, function.name.value, span.start.line, lines, change, source)


def _changed_source(tree: libcst.Module, text: str, function: libcst.FunctionDef, span: Any, mutation: Any) -> str:
    """Return a module with one mutation. Only the function is printed again, because that takes long."""
    changed = function.deep_replace(mutation.original_node, mutation.mutated_node)
    code = tree.code_for_node(changed.with_changes(decorators=(), leading_lines=()))
    lines = text.splitlines(keepends=True)
    lines[span.start.line - 1 : span.end.line] = [indent(code, " " * span.start.column)]
    return "".join(lines)


def digest_of(run: Run) -> str:
    """Return a digest of the events and the snapshots. Names and metadata show only in snapshots."""
    snapshots = [record for record in run.records if isinstance(record, SnapshotRecord)]
    return run.digest + sha256(repr(snapshots).encode()).hexdigest()


def draw_examples(names: list[str], percent: int) -> list[Example]:
    """Return the examples of the properties: the first of each, then the second, and short ones before long ones."""
    import_module(f"{PACKAGE}.host")
    tracer = coverage.Coverage(data_file=None, include=[f"{FOLDER}/*"], config_file=False)
    examples = []
    for name in names:
        machine = property_named(name)
        seeded = SeededExamples(name, machine)
        for number in range(-(-machine.max_examples * percent // 100)):
            tracer.erase()
            with tracer.collect():
                drawn = seeded.example(number)
            run, data = drawn.ran.run, tracer.get_data()
            if run.abort or any(verdict.outcome == "Fail" for verdict in run.verdicts):
                sys.exit(f"example {number} of {name} fails without a mutant")
            lines = {Path(file).stem: set(data.lines(file)) for file in data.measured_files()}
            text = emit(run.scenario)
            examples.append(Example(name, number, text, drawn.limits, digest_of(run), len(run.records), lines))
    return sorted(examples, key=lambda example: (example.number, example.size))


def try_mutant(mutant: Mutant, examples: list[tuple[Example, Scenario]]) -> tuple[str, str]:
    """Load a mutant and run examples until one fails. Return the outcome, and the property that has failed."""
    name = f"{PACKAGE}.{mutant.module}"
    assert name not in sys.modules, "the parent process must not run a node"
    resource.setrlimit(resource.RLIMIT_AS, (MAX_BYTES, MAX_BYTES))
    module = sys.modules[name] = module_from_spec(find_spec(name))
    exec(compile(mutant.source(), module.__file__, "exec"), module.__dict__)  # noqa: S102  # our own source
    outcome = "same"
    for example, scenario in examples:
        signal.setitimer(signal.ITIMER_PROF, 2 + example.size / 5_000)  # at least ten times what the run needs
        run = simulate(scenario, catch_abort=True, limits=example.limits)
        if run.abort is not None:
            return "aborted", example.property_name
        if outcome == "same" and digest_of(run) == example.digest:
            continue
        outcome = "survived"
        try:
            if any(verdict.outcome == "Fail" for verdict in run.verdicts):
                return "failed", example.property_name
        except SimharnessError:  # a checker cannot read a snapshot or an event
            return "aborted", example.property_name
    return outcome, ""


def in_child(function: Callable[[], Any]) -> Any:
    """Call a function in a forked process. Return its result, or None if its processor time has run out."""
    reading, writing = os.pipe()
    gc.freeze()  # else each child would walk through the syntax trees of all modules
    if not (pid := os.fork()):
        try:
            with os.fdopen(writing, "wb") as pipe:
                pickle.dump(function(), pipe)
        except BaseException as error:  # noqa: BLE001  # the child must not return into the code of its parent
            sys.excepthook(type(error), error, error.__traceback__)
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        answer = pipe.read()
    if os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGPROF:
        return None
    return pickle.loads(answer) if answer else sys.exit(2)  # noqa: S301  # the child wrote it


def main() -> None:
    """Print the outcome of each mutant of the sample, and the totals."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--mutants", type=int, default=200, help="size of the sample")
    parser.add_argument("--seed", type=int, default=0, help="selects the sample")
    parser.add_argument("--percent", type=int, default=100, help="of the examples of each property, rounded up")
    parser.add_argument("--only", nargs="+", metavar="MUTANT", help="these mutants, in place of a sample")
    parser.add_argument("--properties", nargs="+", default=list(SYSTEM.properties), metavar="NAME")
    parser.add_argument("--require", type=int, default=0, metavar="PERCENT", help="of those that change a run")
    options = parser.parse_args()
    gc.set_threshold(200_000)

    paths = [path for path in sorted(FOLDER.glob("*.py")) if not path.stem.endswith(NOT_ALGORITHM)]
    mutants = [mutant for path in paths for mutant in mutants_of(path)]
    mutants.sort(key=lambda mutant: sha256(f"{options.seed} {mutant.name}".encode()).digest())
    sample = (
        [mutant for mutant in mutants if mutant.name in options.only] if options.only else mutants[: options.mutants]
    )
    drawn = in_child(partial(draw_examples, options.properties, options.percent))
    examples = [(example, loads(example.text, registry.KINDS)) for example in drawn]
    print(f"{len(sample)} of {len(mutants)} mutants of {', '.join(path.stem for path in paths)}")
    print(f"{len(examples)} examples of {len(options.properties)} properties", flush=True)

    totals: Counter[str] = Counter()
    for mutant in sample:
        reaching = [pair for pair in examples if not pair[0].lines.get(mutant.module, set()).isdisjoint(mutant.lines)]
        result = in_child(partial(try_mutant, mutant, reaching)) if reaching else ("unreached", "")
        outcome, killer = result or ("hung", "")
        totals[outcome] += 1
        place = f"{mutant.module}.py:{mutant.line} {mutant.function}"
        print(f"{mutant.name}  {outcome:9}  {killer:23}  {place}: {mutant.change}", flush=True)

    killed = sum(totals[outcome] for outcome in KILLED)
    changing = killed + totals["survived"]
    print(", ".join(f"{outcome} {totals[outcome]}" for outcome in (*KILLED, "survived", "same", "unreached")))
    print(f"killed: {killed} of {len(sample)}, and of {changing} that change a run")
    print(f"{process_time() + sum(os.times()[2:4]):.0f} processor seconds")
    sys.exit(100 * killed < options.require * changing)


if __name__ == "__main__":
    main()
