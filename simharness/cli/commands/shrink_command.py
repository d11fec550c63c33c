"""`simharness shrink`: reduce a failing scenario to a minimal one that fails in the same way.

`search/shrink/shrinker.py` does the search. This module saves the result as a scenario file that
pytest can collect, and compares its size with the original. After Ctrl-C, the smallest scenario so
far is still saved, so that the user can continue from it.
"""

import argparse
import shlex
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from simharness.cli import arguments, formatting, progress
from simharness.cli.default_paths import default_name
from simharness.cli.exit_codes import INCONCLUSIVE, PASSED
from simharness.cli.view_files import write_failure_page
from simharness.report.story.run_report import RunReport, record_run
from simharness.search.judge_run import run_for_effects
from simharness.search.shrink.shrinker import Progress, Shrinker, Shrunk
from simharness.search.workers import Workers, available_cores
from simharness.simulator.bundle.files import check_output_file, write_file
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import Scenario, ShrinkLimits, mutation_counts
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError
from simharness.support.run_context.process_snapshots import using_snapshots
from simharness.support.run_context.recording import Recording, from_recording, using_recording
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable

_SHRUNK_DIR: Final = Path(".simharness", "shrunk")
_FILE_MARK: Final = "# Shrunk from "
"""The start of every file that this command writes. Other files are never overwritten."""


class _Outcome(NamedTuple):
    """How a shrink ended."""

    shrunk: Shrunk
    recording: Recording
    """The replies of executables in the final run, from which the HTML page is drawn."""
    interrupt: KeyboardInterrupt | None = None
    """The Ctrl-C to raise again once the result is saved."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("file", metavar="FILE", help="scenario file that fails or aborts")
    parser.add_argument("--out", metavar="FILE", help="scenario file to write (default: in .simharness/shrunk)")
    parser.add_argument("--seed", type=arguments.unsigned, metavar="N", help="override the scenario seed")
    parser.add_argument(
        "--max-runs",
        type=arguments.count,
        default=5_000,
        metavar="N",
        help="maximum number of runs (default: %(default)s)",
    )


@watching_sources()
def run(args: argparse.Namespace) -> int:
    """Shrink one file; exit 0 at a local minimum, 3 if the limit of runs was reached first."""
    kinds = Kinds()
    loaded = load(args.file, kinds, seed=args.seed)
    scenario = loaded.scenario
    formatting.print_changed_inputs(loaded, is_json=args.json)
    path = Path(args.out) if args.out is not None else _SHRUNK_DIR.joinpath(f"{default_name(args.file)}.toml")
    check_output_file(path, lambda data: data.startswith(_FILE_MARK.encode()), by="shrink")
    try:
        outcome = _shrink(args, scenario, kinds)
    except InputError as error:  # the error names the scenario, not its file
        raise InputError(file=printable(args.file), field=error.problem.field, rule=error.problem.rule) from None

    shrunk = outcome.shrunk
    effects: tuple[str, ...] = ()
    if outcome.interrupt is None:
        _, effects = from_recording(outcome.recording, partial(run_for_effects, shrunk.scenario, kinds))
    write_file(path, (_file_header(args.file, shrunk, effects) + emit(shrunk.scenario, brief=True)).encode())
    if args.json:
        formatting.print_json(_as_json(scenario, shrunk, path))
    else:
        _print_comparison(scenario, shrunk)
        _show_next_steps(outcome, path, kinds)
    if outcome.interrupt is not None:
        raise outcome.interrupt
    return PASSED if shrunk.complete else INCONCLUSIVE


def _shrink(args: argparse.Namespace, scenario: Scenario, kinds: Kinds) -> _Outcome:
    workers = Workers(available_cores())
    workers.begin_with(scenario, kinds)
    recording = Recording()
    with progress.bar("shrinking", hidden=args.json) as show:
        shrinker = Shrinker(
            scenario,
            kinds,
            max_runs=args.max_runs,
            progress=lambda state: show(state.runs, _describe_progress(state)),
            workers=workers,
        )
        try:
            with using_snapshots(), closing(workers):
                shrunk = shrinker.run()
            with using_recording(recording):
                shrinker.confirm()
        except KeyboardInterrupt as interrupt:
            return _Outcome(shrinker.so_far(), recording, interrupt)
    return _Outcome(shrunk, recording)


def _as_json(original: Scenario, shrunk: Shrunk, path: Path) -> dict[str, object]:
    return {
        "file": printable(str(path)),
        "failure": shrunk.failure.signature._asdict(),
        "failed_at_ns": shrunk.failure.at_ns,
        "before": _sizes(original),
        "after": _sizes(shrunk.scenario),
        "runs": shrunk.runs,
        "complete": shrunk.complete,
    }


def _print_comparison(original: Scenario, shrunk: Shrunk) -> None:
    print(f"{shrunk}, at {formatting.exact_seconds(shrunk.failure.at_ns)}")
    new_sizes = _sizes(shrunk.scenario)
    for name, old_size in _sizes(original).items():
        print(f"{name:<12} {old_size} -> {new_sizes.get(name, 0)}")
    print(f"{'minimum' if shrunk.complete else 'stopped'}      after {formatting.count(shrunk.runs, 'run')}")
    for note in _suggest_settings(original, shrunk.scenario):
        print(f"note         {note}")


def _show_next_steps(outcome: _Outcome, path: Path, kinds: Kinds) -> None:
    """Print the commands that replay or resume the result, and write its HTML page."""
    shrunk = outcome.shrunk
    replay = shlex.join(("simharness", "run", printable(str(path))))
    print(f"replay       {replay}")
    if not shrunk.complete:
        print(f"go on        {shlex.join(('simharness', 'shrink', printable(str(path))))}")

    def rerun() -> RunReport:
        run_report, _ = from_recording(outcome.recording, partial(record_run, shrunk.scenario, kinds, replay))
        return run_report

    page = write_failure_page(path.with_suffix(".html"), rerun, kinds)
    print(f"view         {page}")


def _suggest_settings(before: Scenario, after: Scenario) -> Iterator[str]:
    """Suggest `[shrink]` settings that would allow a smaller result.

    Correct code may fail with fewer peers or with no faults at all, so the scenario file has to permit it.
    """
    if before.shrink.faults is None and after.shrink.faults == ():
        yield "it also fails without faults. If correct code passes without them, list them as `faults` under [shrink]"
    has_spare_peers = len(before.peers) > len({peer.kind for peer in before.peers}) + 1
    if before.shrink == ShrinkLimits() and has_spare_peers:
        yield "all peers stay. If correct code passes with N peers, add `min_peers = N` under [shrink]"


def _file_header(file: str, shrunk: Shrunk, effects: Sequence[str]) -> str:
    """Return the comment that tells pytest which failure to expect from the file."""
    effects_line = f"# effects: {', '.join(effects)}\n" if effects else ""
    return (
        f"{_FILE_MARK}{printable(Path(file).name)}.\n"
        "#\n"
        f"# reproduces: {printable(str(shrunk.failure.signature))}\n"
        "# expected: fail-until-fix\n"
        f"# failure: {printable(shrunk.failure.label)}\n"
        f"{effects_line}# extends: none\n\n"
    )


def _sizes(scenario: Scenario) -> dict[str, int]:
    return {
        "peers": len(scenario.peers),
        "relays": len(scenario.relays),
        "links": len(scenario.links) + len(scenario.meshes),
        **mutation_counts(scenario),
        "snapshots": len(scenario.snapshots),
        "assertions": len(scenario.assertions),
        "duration_ns": scenario.duration_ns,
        "seed": scenario.seed,
    }


def _describe_progress(state: Progress) -> str:
    return f"{state.runs} runs, {formatting.describe_size(state.best)}"
