"""Build the shell commands that a report offers under `replay:` and `look at:`.

There are two ways to reproduce a failure: `simharness run` runs its scenario file once, and `pytest`
repeats the search that found it. One run cannot show a failure such as nondeterminism.
"""

import shlex
from collections.abc import Sequence

from msgspec.structs import replace

from simharness.search.failure_paths import VIEW, folder, scenario_path
from simharness.search.failures import (
    SHARED_STATE,
    SNAPSHOT_DIFFERS,
    Failure,
)
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.search.settings import OwnSettings, with_search_seed
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.plugins.registry import GROUP, kinds_only_this_process_knows


def replay_lines(failure: Failure, session: Session) -> tuple[str, ...]:
    """Return the commands that reproduce a failure. If both ways work, the scenario file comes first."""
    if not failure.test_id:
        return (_run_line(failure, session),)

    options = _search_options(failure, session)
    if failure.pytest_id:
        return (shlex.join(("pytest", failure.pytest_id, *options.plugin_words, *options.words())),)

    file, separator, names = failure.test_id.partition("::")
    node_id = f"{session.test_file or file}{separator}{names}"
    search_line = shlex.join(("pytest", node_id, *options.words()))
    if not failure.shown_by_file:
        return (search_line,)
    return _run_line(failure, session), with_hash_seed(search_line, failure.hash_seeds)


def best_replay_line(failure: Failure, session: Session) -> str:
    """Return a single command. Prefer the scenario file, unless `simharness run` cannot load it."""
    commands = replay_lines(failure, session)
    return commands[-1] if _precondition_of_run(failure) else commands[0]


def _search_options(failure: Failure, session: Session) -> Options:
    """Return the options with which a search reaches the failing example again."""
    discovery = failure.discovery
    options = discovery.options or with_search_seed(session.options, OwnSettings())
    if options.seconds and discovery.examples:
        # A slower machine would not reach the example in the same time.
        return replace(options, seconds=None, examples=discovery.examples)
    return options


def look_lines(failure: Failure, session: Session, *, has_page: bool = True) -> tuple[str, ...]:
    """Return the files and commands that help to examine a failure. Usually that is just the run page."""
    if failure.shown_by_file:
        inside = [_run_line(failure, session, f" {shlex.join(failure.look_options)}")] if failure.look_options else []
        if has_page:
            return (f"{folder(failure, session)}/{VIEW}", *inside)
        view_line = shlex.join(("simharness", "view", scenario_path(failure, session)))
        return (with_hash_seed(view_line, failure.hash_seeds), *inside)
    if not failure.test_id or failure.kind in (SHARED_STATE, SNAPSHOT_DIFFERS):
        return ()

    # To show nondeterminism, record one run and compare a second run with it.
    bundle = shlex.quote(f"{folder(failure, session)}/bundle")
    record_line = _run_line(failure, session, f" --out {bundle}")
    compare_line = with_hash_seed(f"simharness replay {bundle}", failure.hash_seeds[1:])
    return record_line, compare_line


def can_view(failure: Failure) -> bool:
    """Tell whether `simharness view` can load the file of a failure, and run it under the same limits."""
    return failure.limits == DEFAULT_LIMITS and not _precondition_of_run(failure)


def _run_line(failure: Failure, session: Session, extra_options: str = "") -> str:
    command = run_command(scenario_path(failure, session), failure.limits) + extra_options
    command = with_hash_seed(command, failure.hash_seeds)
    precondition = _precondition_of_run(failure)
    return f"{command}  # once {precondition}" if precondition else command


def _precondition_of_run(failure: Failure) -> str:
    """Return what must change before `simharness run` can load the file of a failure; an empty string if nothing."""
    if any("<" in reference for claim in failure.scenario.assertions for reference in claim.code_references()):
        return "`machine` in it names a class at the top level of a module"
    local_kinds = kinds_only_this_process_knows(failure.scenario)
    return f"{', '.join(local_kinds)} is a host kind of a packaged system in {GROUP}" if local_kinds else ""


def run_command(file: str, limits: Limits) -> str:
    """Return the shell command that runs a scenario file under some limits."""
    words = ["simharness", "run"]
    if limits != DEFAULT_LIMITS:
        words += ["--max-dispatches", str(limits.dispatches), "--max-pending", str(limits.pending)]
    return shlex.join([*words, file])


def with_hash_seed(command: str, hash_seeds: Sequence[int]) -> str:
    """Return a shell command that runs with the first of some hash seeds, if there is one."""
    return f"PYTHONHASHSEED={hash_seeds[0]} {command}" if hash_seeds else command
