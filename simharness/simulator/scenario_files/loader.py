"""Load a scenario from a TOML file or string (§8).

A file may extend a base file, which may extend another. `source_files.py` reads this *chain*,
`merged_tables.py` merges it into one document, and `build.py` validates the document and builds
the `Scenario`.
"""

import os
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.external_peers import changed_inputs
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.build import Reconfigure, build
from simharness.simulator.scenario_files.merged_tables import merge
from simharness.simulator.scenario_files.peer_groups import tables_in
from simharness.simulator.scenario_files.scenario_secrets import secrets_of
from simharness.simulator.scenario_files.source_files import (
    EXTENDS,
    SourceFile,
    extends_of,
    parse,
    read_chain,
    refuse,
    relative_to_tree,
    tree_of,
)
from simharness.support.errors import Problem, ScenarioError
from simharness.support.process_state import side_effects_limited

_MISSING_MODULE: Final = r"(?:No module named|there is no module) '(?P<package>\w+)"


class Source(NamedTuple):
    """One source file of a scenario."""

    path: str
    """Relative to the scenario tree, with forward slashes."""
    content: bytes

    @property
    def sha256(self) -> str:
        """The hash of the content, in hexadecimal."""
        from hashlib import sha256  # noqa: PLC0415  # slow to import, and `check` needs no hash

        return sha256(self.content).hexdigest()


class Loaded(NamedTuple):
    """A scenario and its source files."""

    scenario: Scenario
    sources: tuple[Source, ...]
    """The file itself, its base, the base of that, and so on."""

    @property
    def scenario_path(self) -> str:
        """The path of the file itself, relative to the scenario tree."""
        return self.sources[0].path

    def changed_inputs(self) -> list[str]:
        """Return a note for each shell variable and `env_file` that has changed since the file was saved."""
        return changed_inputs(self.scenario, _text_of(self.sources))


def _text_of(files: Sequence[Source | SourceFile]) -> str:
    return "\n".join([file.content.decode() for file in files])


def load(
    path: str | os.PathLike[str],
    kinds: KindRegistry,
    *,
    seed: int | None = None,
    reconfigure: Reconfigure | None = None,
) -> Loaded:
    """Load a scenario file with everything it extends.

    Args:
        path: The file. Its scenario tree, which no base may leave, is the nearest ancestor directory named `scenarios`,
            else its own directory.
        kinds: The host kinds, which validate their own `kind_config`.
        seed: Replaces the seed of the file.
        reconfigure: Rewrites each peer's `kind_config` before validation, as `--bug` does. It must be a pure function.

    Raises:
        ScenarioError: With every independent mistake.
    """
    chain = read_chain(os.fspath(path))
    try:
        scenario = _merge_and_build(chain, kinds, seed, reconfigure)
    except ScenarioError as error:
        raise ScenarioError([_with_module_folder(problem, chain[0].real) for problem in error.problems]) from None
    tree = tree_of(chain[0].real)
    return Loaded(scenario, tuple(Source(relative_to_tree(file.real, tree), file.content) for file in chain))


def loads(
    text: str,
    kinds: KindRegistry,
    *,
    name: str = "(text)",
    seed: int | None = None,
    reconfigure: Reconfigure | None = None,
) -> Scenario:
    """Load a scenario from TOML text, which cannot extend a file. Messages show `name` in place of a file; see `load`.

    Raises:
        ScenarioError: With every independent mistake.
    """
    file = SourceFile(name=name, real="", content=b"", table=parse(text, name))
    if extends_of(file) is not None:
        raise refuse(name, EXTENDS, "a scenario that is not a file cannot extend one")
    return _merge_and_build((file,), kinds, seed, reconfigure)


def _merge_and_build(
    chain: Sequence[SourceFile], kinds: KindRegistry, seed: int | None, reconfigure: Reconfigure | None
) -> Scenario:
    try:
        with side_effects_limited():  # validation calls host kinds, which are user code
            document = merge(chain, tables_in(chain, kinds))
            if seed is not None:
                document.override("seed", seed, "(option)")
            scenario = build(document, kinds, reconfigure)
    except RecursionError:
        raise refuse(chain[0].name, "(root)", "nested too deeply") from None
    secrets_of(scenario, _text_of(chain))  # before a run can print one
    return scenario


def _with_module_folder(problem: Problem, file: str) -> Problem:
    """If a problem is about a missing module, add a hint about the folder in which to run the command."""
    missing = re.search(_MISSING_MODULE, problem.rule)
    if missing is None:
        return problem
    from pathlib import Path  # noqa: PLC0415  # slow to import

    package = missing["package"]
    where = f"the folder that has {package}"
    for folder in Path(file).parents:
        if folder.joinpath(package).is_dir() or folder.joinpath(f"{package}.py").is_file():
            where = str(folder)
            break
    return Problem(problem.file, problem.field, f"{problem.rule}; run the command in {where}")
