"""The sweep targets for scenario files and properties. `target.py` describes the interface.

An example is the scenario that a seed produces, and to "draw" it means to generate it, as in Hypothesis.
`ExampleTarget` implements everything but the drawing. `FileTarget` varies the seed of a fixed scenario,
and `PropertyTarget` draws from a property.

A row holds only a summary, and often comes from another process. So the methods that trace, save or
shrink a row first draw its example again from the seed.

A row is a JSON object. The methods here read these fields:

    {"seed": 7, "case": {}, "outcome": "Fail", "failed": ["linearizable"]}

`failed` lists the kinds of the failed assertions, or for the outcome `Abort` the engine rule that
ended the run. The outcome `Diverged` means that two runs of the same scenario differed. A
`Recording` holds the replies of real executables, so that a run can be repeated without them.
"""

import hashlib
import inspect
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.report.replay_commands import run_command
from simharness.search import session_options
from simharness.search.coverage.counters import injected_kinds
from simharness.search.coverage.goals import Goal, GoalKind, Goals
from simharness.search.determinism.process_comparison import Comparison, compare_processes
from simharness.search.judge_run import ExampleResult, judge_example, label_of_run, run_example
from simharness.search.known_failures import DamagedRecordError, KnownFailures
from simharness.search.options import Options
from simharness.search.shrink.origin import Origin
from simharness.search.shrink.shrinker import Shrinker
from simharness.search.shrinking import runs_differ
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.checks.claims import explanation_of
from simharness.simulator.engine.execution import BUDGET_RULES, DEFAULT_LIMITS
from simharness.simulator.plugins.external_peers import may_have_secrets
from simharness.simulator.plugins.overrides import Overrides, option_warnings
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import Scenario, mutation_counts
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.scenario_secrets import secrets_of
from simharness.stateful.seeded_examples import SEPARATOR, DrawnExample, examples_of, property_named
from simharness.support.code_reference import load_reference
from simharness.support.run_context.process_snapshots import using_snapshots
from simharness.support.run_context.recording import Recording, from_recording, using_recording
from simharness.sweep.pytest_setup import has_setup
from simharness.sweep.target import Case, RunFile, ShrinkInterrupted, SweepRow, SweepTarget, Totals

_SEEDS_TO_SEARCH: Final = 20
"""A bug or an option is refused if it applies to no peer in the examples of this many seeds."""


class ExampleTarget(SweepTarget):
    """A target that draws a scenario for each run, and judges it as pytest does. Subclasses implement `draw`."""

    max_shrink_runs = 5_000
    max_shrink_dispatches = 1 << 62  # effectively unlimited
    _cached: tuple[SweepRow, DrawnExample] | None = None
    """The latest argument and result of `_example_of`."""
    _has_verified_snapshot = False
    """Whether this process has rerun an example that started from another example's process snapshot."""

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Return the example of a run. The same arguments must give the same example in every process."""
        raise NotImplementedError

    def example(self, seed: int, case: Case) -> DrawnExample:
        """Return the scenario of a run, with the bugs and options in it."""
        with self._using_overrides():
            return self.draw(seed, case)

    def check(self) -> None:
        """Refuse a bug or an option that applies to no peer."""
        runs = ((seed, case) for seed in range(_SEEDS_TO_SEARCH) for case in self.cases)
        self.overrides.refuse_if_unused(self.example(*run).scenario for run in runs)

    def row(self, seed: int, case: Case, *, twice: bool = False) -> SweepRow:
        """Run a seed and return its row. With `twice`, or after a failure, a second run checks determinism."""
        drawn = self.example(seed, case)
        example = drawn.ran  # drawing a stateful property already runs it
        if example is None:
            example = run_example(drawn.scenario, KINDS, drawn.limits)._replace(goals=drawn.goals)
        if example.snapshots.is_reused and not self._has_verified_snapshot:
            # Once per process, confirm that starting from a snapshot gives the same run as a cold start.
            twice = True
            self._has_verified_snapshot = True
        return {
            "seed": seed,
            "case": dict(case),
            "scenario_sha256": hashlib.sha256(emit(drawn.scenario).encode()).hexdigest(),
            **self.result_fields(example.run, judge_example(example, KINDS, twice=twice)),
        }

    def result_fields(self, run: Run, result: ExampleResult) -> SweepRow:
        """Return the fields of a row that describe its result."""
        row: SweepRow = {"outcome": result.outcome}
        if (abort := result.abort) is not None:
            error = {"rule": abort.rule, "host": abort.host_id, "at_ns": abort.at_ns}
            return row | {"digest": "", "failed": [abort.rule], "notes": [], "error": error}
        failed = [verdict for verdict in result.verdicts if verdict.outcome == "Fail"]
        if result.failure is not None and may_have_secrets(run.scenario):
            # Notes are saved in the row file and in scenario files, so they must not contain values.
            notes = [result.failure.signature]
        elif run.scenario.test is not None and result.outcome == "Fail" and result.failure is not None:
            notes = [result.failure.headline]  # the verdict of a service test only says that a program failed
        else:
            notes = [_describe_verdict(verdict) for verdict in failed]
        return row | {
            "digest": run.digest,
            "verdicts": dict(sorted(Counter[str](verdict.outcome for verdict in result.verdicts).items())),
            "failed": [verdict.kind for verdict in failed],
            "notes": notes,
            "faults": {kind: result.counters[kind] for kind in injected_kinds(run.scenario)},
            "goals": {str(goal): is_reached for goal, is_reached in result.goals.items()},
            "counters": dict(sorted(result.counters.items())),
        }

    def trace(self, row: SweepRow) -> Iterable[str]:
        """Return the run's events as JSON lines."""
        example = self._example_of(row)
        again = partial(simulate, example.scenario, KINDS, limits=example.limits, catch_abort=True)
        run = from_recording(_recording_of(example), again)
        return (line.decode().rstrip() for line in event_lines(run.records))

    def file_of(self, row: SweepRow) -> RunFile:
        """Return a run as a scenario file, without shrinking it."""
        example = self._example_of(row)
        with self._using_overrides():
            origin = example.origin()
            return self._scenario_file(row, origin.with_limits(example.scenario), origin, _recording_of(example))

    def shrink(self, row: SweepRow, progress: Callable[[int], None], check: str | None = None) -> RunFile:
        """Shrink the scenario of a run, within what its property could have drawn.

        With `check`, the other failed assertions are removed first, so that the result still fails
        that check. Ctrl-C raises `ShrinkInterrupted` with the smallest scenario so far.
        """
        example = self._example_of(row)
        other_failures = [kind for kind in row["failed"] if check is not None and kind != check]
        with self._using_overrides():
            origin = example.origin()  # tells the shrinker what the property could have drawn
            scenario = origin.with_limits(example.scenario)
            assertions = tuple([claim for claim in scenario.assertions if kind_of(claim) not in other_failures])
            shrinker = Shrinker(
                replace(scenario, assertions=assertions),
                KINDS,
                origin=origin,
                max_runs=self.max_shrink_runs,
                max_total_dispatches=self.max_shrink_dispatches,
                limits=example.limits,
                differs=partial(runs_differ, kinds=KINDS) if row["outcome"] == "Diverged" else None,
                progress=lambda state: progress(state.runs),
            )
            try:
                with using_snapshots():
                    shrunk = shrinker.run()
                recording = Recording()
                with using_recording(recording):
                    shrinker.confirm()
            except KeyboardInterrupt:
                smallest = self._scenario_file(row, shrinker.so_far().scenario, shrinker.best.origin)
                raise ShrinkInterrupted(smallest) from None
        file = self._scenario_file(row, shrunk.scenario, shrinker.best.origin, recording)
        return file._replace(is_complete=shrunk.complete)

    def replay_command(self, row: SweepRow, file: str) -> str | None:
        """Return the command that runs the file, with the limit that the run has exceeded."""
        if not _is_shown_by_file(row):
            return None
        has_exceeded = any(rule in BUDGET_RULES for rule in row["failed"])
        return run_command(file, self._example_of(row).limits if has_exceeded else DEFAULT_LIMITS)

    def compare_processes(self, row: SweepRow) -> Comparison:
        """Run the scenario in new processes."""
        example = self._example_of(row)
        return compare_processes(example.scenario, example.limits, has_failed=_is_shown_by_file(row))

    def _using_overrides(self) -> AbstractContextManager[object]:
        """Return a context in which strategies see our bugs and options. Shrinking needs it too, as it redraws."""
        return session_options.using(Options(overrides=self.overrides))

    def _example_of(self, row: SweepRow) -> DrawnExample:
        """Return a row's example. It is cached, because drawing a stateful property takes a whole run."""
        if self._cached is None or self._cached[0] != row:
            self._cached = row, self.example(row["seed"], row["case"])
        _, example = self._cached
        return example

    def _scenario_file(
        self, row: SweepRow, scenario: Scenario, origin: Origin, recording: Recording | None = None
    ) -> RunFile:
        fails = _is_shown_by_file(row)
        limits = self._example_of(row).limits
        label = from_recording(recording, partial(label_of_run, scenario, KINDS, limits)) if fails else ""
        header = self.file_header(dict(secrets_of(scenario).mask_fields(row)), fails=fails, label=label)
        text = header + emit(scenario, brief=True)
        return RunFile(text, mutation_counts(scenario)["mutations"], scenario, provenance=origin.provenance(scenario))


def _recording_of(example: DrawnExample) -> Recording | None:
    return None if example.ran is None else example.ran.recording


def _is_shown_by_file(row: SweepRow) -> bool:
    """Return whether a single replay of the scenario file shows the failure. It cannot show nondeterminism."""
    return row["outcome"] in ("Fail", "Abort") and bool(row.get("failed"))


def _describe_verdict(verdict: Verdict) -> str:
    peer = verdict.parameters.get("peer")
    about = "" if peer is None else f" about {peer}"
    when = f" (at {verdict.failing.virtual_time_ns} ns)" if verdict.failing else ""
    note = next(iter(explanation_of(verdict)), verdict.note)
    return f"{verdict.name} {verdict.kind}{about}{when}" + (f": {note}" if note else "")


class FileTarget(ExampleTarget):
    """A scenario file whose seed is varied."""

    def __init__(self, name: str, overrides: Overrides, scenario: Scenario) -> None:
        super().__init__(name, overrides)
        self._scenario = scenario
        self.warnings = option_warnings(scenario)

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Return the file's scenario with another seed."""
        del case
        return DrawnExample(replace(self._scenario, seed=seed))


_PYTEST_FILES: Final = (
    "pytest.toml",
    ".pytest.toml",
    "pytest.ini",
    ".pytest.ini",
    "pyproject.toml",
    "tox.ini",
    "setup.cfg",
)
"""pytest reads no `conftest.py` above the folder that has one of these."""


class LoadedTest(NamedTuple):
    """The test behind a test id or a registered property name."""

    value: Any
    """The test function or property class."""
    files_with_setup: tuple[Path, ...] = ()
    """The test's files with set-up code that only pytest can run; see `pytest_setup.py`."""


def load_test(name: str, overrides: Overrides) -> LoadedTest:
    """Import a test.

    Raises:
        InputError: If there is no such name, or its code cannot be imported.
    """
    if SEPARATOR not in name:
        return LoadedTest(property_named(name))
    with session_options.using(Options(overrides=overrides)):
        files = _files_of_test(name)
        # `_has_setup` imports a file. As under pytest, each `conftest.py` must be imported before
        # the test module, since it may patch the code under test.
        files_with_setup = [conftest for conftest in files[:-1] if _has_setup(conftest)]
        module, test_name, *_ = name.split(SEPARATOR)
        value = load_reference(f"{module}:{test_name}")
        if files and _has_setup(files[-1]):
            files_with_setup.append(files[-1])
        return LoadedTest(value, tuple(files_with_setup))


class PropertyTarget(ExampleTarget):
    """A property. Each of its runs depends on its seed alone.

    Raises:
        InputError: If the test is not a property.
    """

    def __init__(self, name: str, overrides: Overrides, loaded: LoadedTest) -> None:
        super().__init__(name, overrides)
        self._files_with_setup = loaded.files_with_setup
        with self._using_overrides():
            self._examples = examples_of(name, loaded.value)
        self._test = self._examples.test
        self._machine = getattr(loaded.value, "machine", loaded.value)

    def goals(self) -> Goals:
        """Return a missed goal for each file with automatic fixtures or set-up functions, which a sweep cannot run."""
        return {Goal(GoalKind.SETUP, file.name): False for file in self._files_with_setup}

    def requires_effect(self, kind: str) -> bool:
        """Tell whether `--sim-fail-unreached` requires an effect of this kind of fault, once it is injected."""
        return kind in self._test.required([kind])

    def coverage_gaps(self, totals: Totals) -> list[str]:
        """Return the counters that `--sim-fail-unreached` requires and that stayed zero."""
        counters = totals.counters[""]  # a property has a single, unnamed case
        return [f"no {name}" for name in self._test.required(totals.faults) if not counters[name]]

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Return the example of a seed."""
        del case
        return self._examples.example(seed)

    def remember(self, row: SweepRow, file: RunFile) -> str:
        """Make a run a known failure of a property in this project. Return the file that has it, if any."""
        module = Path(self.name.partition(SEPARATOR)[0])
        if not module.is_file():  # a registered name, or that of a module
            module = Path(inspect.getfile(self._machine))
        folders = _project_folders(module)
        if not folders:
            return ""
        root = next(filter(_has_pytest_file, reversed(folders)), folders[0])
        key = module.resolve().relative_to(root).as_posix()
        session = session_options.Session(Options(overrides=self.overrides))
        session.test_id = f"{key}::{self._test.class_name}::runTest"
        try:
            known = KnownFailures(self._test, key, session, root)
        except DamagedRecordError:  # pytest reports that, and the sweep keeps its exit code
            return ""
        known.remember_from_sweep(row["seed"], file.text, file.provenance)
        return session.known_file


def _has_setup(file: Path) -> bool:
    return has_setup(load_reference(f"{file}:__dict__"))


def _files_of_test(test_id: str) -> list[Path]:
    """Return each `conftest.py` from the project's root down, then the test module.

    The list is empty if the test id does not start with the path of a file.
    """
    module = Path(test_id.partition(SEPARATOR)[0])
    if not module.is_file():
        return []
    conftests = [folder.joinpath("conftest.py") for folder in _project_folders(module)]
    return [*(conftest for conftest in conftests if conftest.is_file()), module]


def _project_folders(module: Path) -> list[Path]:
    """Return the folders from the root of the working directory's project down to a module; none if it is elsewhere."""
    root = next(filter(_has_pytest_file, (Path.cwd(), *Path.cwd().parents)), Path.cwd())
    return [folder for folder in reversed(module.resolve().parents) if folder.is_relative_to(root)]


def _has_pytest_file(folder: Path) -> bool:
    return any(folder.joinpath(name).is_file() for name in _PYTEST_FILES)
