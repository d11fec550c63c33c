"""Turns the arguments of `simharness sweep` into a target that any process can run.

A target (`SweepTarget`) runs a seed and returns a row, a JSON object with the result. A seed runs
once for each case, which is a combination of option values such as `{"strategy": "ring"}`.

Workers do not receive the target. They receive the `Task`, which holds only the arguments, and
build and cache their own target. The task's name decides which class that is:

    a name in a plugin's `targets`         the class that the plugin has registered
    a property, by test id or by name      PropertyTarget
    scenario.toml                          FileTarget

The `--bug` and `--option` arguments become `Overrides`, which the target applies to its scenarios.
"""

import inspect
from collections.abc import Iterator
from functools import lru_cache
from os.path import relpath
from pathlib import Path
from typing import Any, Final, NamedTuple

from simharness.simulator.plugins import registry
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.plugin import Plugin
from simharness.simulator.scenario_files.loader import load
from simharness.stateful.seeded_examples import SEPARATOR
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError, UsageError, choose
from simharness.support.run_context.source_watch import SourceWatch, watching_sources
from simharness.support.safe_repr import printable
from simharness.sweep.row_file import RowFileHeader
from simharness.sweep.scenario_targets import FileTarget, PropertyTarget, load_test
from simharness.sweep.target import Case, SweepRow, SweepTarget

TWICE_EVERY: Final = 20
"""One seed in twenty runs twice, and both runs must have the same digest."""


class RunId(NamedTuple):
    """One run of a sweep."""

    seed: int
    case: Case

    def __str__(self) -> str:
        """Return the seed and the values of the case."""
        return ", ".join([f"seed {self.seed}", *self.case.values()])

    def matches(self, row: SweepRow) -> bool:
        """Return whether a row is the result of this run."""
        return bool(row["seed"] == self.seed and row["case"] == self.case)


class Task(NamedTuple):
    """The command-line arguments that determine the rows. Each worker gets a copy and builds its own target."""

    name: str
    bugs: tuple[str, ...] = ()
    """The planted bugs to switch on."""
    options: tuple[str, ...] = ()
    """Each as `OWNER.NAME=VALUE`, where the owner is a packaged system or a registered target."""
    twice: bool = False
    """Whether every seed runs twice to check determinism, instead of one in `TWICE_EVERY`."""

    def load(self) -> SweepTarget:
        """Reload and validate the target. Call this once at the start of a sweep.

        Raises:
            RefusedError: If it is not a valid target, or if a bug or an option has no effect on it.
        """
        _target.cache_clear()  # a file may have changed since an earlier sweep in this process
        _source_watch.cache_clear()
        self.target().check()
        return self.target()

    def target(self) -> SweepTarget:
        """Return the target. Each process reads it once."""
        return _target(self)

    def header(self, shard: tuple[int, int] = (0, 1)) -> RowFileHeader:
        """Return the first line of the `--out` file. `shard` is the I and the K of `--shard I/K`."""
        bugs = self.target().overrides.bugs
        return RowFileHeader(sweep=printable(self.name), bugs=bugs, options=self.options, twice=self.twice, shard=shard)

    def runs(self, seeds: range) -> Iterator[RunId]:
        """Yield the runs of some seeds, in the order of their rows."""
        cases = self.target().cases
        return (RunId(seed, case) for seed in seeds for case in cases)

    def row(self, run: RunId) -> SweepRow:
        """Execute a run and return its row."""
        target = self.target()
        twice = self.twice or run.seed % TWICE_EVERY == 0
        with watching_sources(_source_watch(self)):
            return target.row(run.seed, run.case, twice=twice)


@lru_cache(maxsize=1)
def _source_watch(_task: Task) -> SourceWatch:
    """Return the watch for edits of source files. The argument is only the cache key: one watch per sweep."""
    return SourceWatch()


@lru_cache(maxsize=1)
def _target(task: Task) -> SweepTarget:
    """Resolve the task's name as a registered target, a property, or a scenario file, in this order."""
    name = task.name
    if (plugin := registry.plugin_with("targets", name)) is not None:
        return _registered_target(task, plugin)
    overrides = Overrides.parse(task.bugs, task.options)
    if SEPARATOR in name or registry.plugin_with("properties", name) is not None:
        test = load_test(name, overrides)
        if inspect.isfunction(test.value) and hasattr(test.value, "searchable"):
            rule = (
                f"{name} is a test function, which only pytest searches. "
                f"Run `pytest {_pytest_id(name, test.value)} --sim-examples=N`, and add `--sim-dask=ADDRESS` for a cluster"
            )
            raise UsageError("TARGET", rule)
        return PropertyTarget(name, overrides, test)
    if name.endswith(".py") or not (Path(name).exists() or name.endswith(".toml")):
        names = ", ".join([*registry.names("targets"), *registry.names("properties")])
        rule = (
            f"{name!r} is not a scenario file, a property or a registered target. "
            f"Name your property as in tests/test_x.py::MyProperty; the packaged systems provide {names}"
        )
        raise UsageError("TARGET", rule)
    return FileTarget(name, overrides, load(name, registry.KINDS, reconfigure=overrides.reconfigure).scenario)


def _pytest_id(name: str, test: Any) -> str:
    """Return the id of a test function for pytest, which takes a file where a sweep also takes a module."""
    file = relpath(inspect.unwrap(test).__globals__["__file__"])
    return f"{file}{SEPARATOR}{name.partition(SEPARATOR)[2]}"


def _registered_target(task: Task, plugin: Plugin) -> SweepTarget:
    """Build a target that a plugin has registered. Each bug and option must belong to that plugin."""
    reference = plugin.targets[task.name]
    target_class = load_reference(reference, field=f"target {task.name}")
    if not (isinstance(target_class, type) and issubclass(target_class, SweepTarget)):
        rule = "must be a subclass of simharness.extension.SweepTarget"
        raise InputError(file=reference, field=f"target {task.name}", rule=rule)
    target_options, plugin_options = _split_options(task, plugin, target_class)
    overrides = Overrides.parse(task.bugs, plugin_options)
    # `settings` has a group for each bug, then for each option. A bug's group has one setting for
    # each system that has a bug of that name.
    flags = ["--bug"] * len(overrides.bugs) + ["--option"] * len(overrides.options)
    for flag, group in zip(flags, overrides.settings, strict=True):
        if not any(setting.option in plugin.options.values() for setting in group):
            raise UsageError(flag, f"{group[0].value} does not apply to {task.name}")
    return target_class(task.name, overrides, target_options)


def _split_options(
    task: Task, plugin: Plugin, target_class: type[SweepTarget]
) -> tuple[dict[str, list[str]], list[str]]:
    """Return the values of the target's own `TARGET.NAME=VALUE` options by name, and the other options unparsed.

    One of the target's `case_options` may be repeated to select several cases. Its plain `options`
    take a single value.
    """
    allowed_values = {**target_class.case_options, **target_class.options}
    target_options: dict[str, list[str]] = {}
    other_options = []
    for text in task.options:
        key, _, value = text.partition("=")
        owner, _, option = key.partition(".")
        if owner != task.name or option in plugin.options:
            other_options.append(text)
            continue
        choose(option, allowed_values, what=f"option of {owner}", field="--option")  # raises for an unknown name
        values = target_options.setdefault(option, [])
        values.append(choose(value, allowed_values[option], what=key, field="--option"))
        if option in target_class.options and len(set(values)) > 1:
            raise UsageError("--option", f"{key} takes one value")
    return target_options, other_options
