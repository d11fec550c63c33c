"""`simharness shrink`: the smallest scenario that still fails in the same way."""

import argparse
import shlex
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from simharness.cli import arguments, formatting, progress
from simharness.cli.default_paths import default_name
from simharness.cli.exit_codes import INCONCLUSIVE, PASSED
from simharness.cli.view_files import write_failure_page
from simharness.report.story.run_report import record_run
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

_SHRUNK: Final = Path(".simharness", "shrunk")
_MARK: Final = "# Shrunk from "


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
    scenario = load(args.file, kinds, seed=args.seed).scenario
    formatting.print_env_file_notes(scenario, is_json=args.json)
    path = Path(args.out) if args.out is not None else _SHRUNK.joinpath(f"{default_name(args.file)}.toml")
    check_output_file(path, lambda data: data.startswith(_MARK.encode()), by="shrink")
    workers = Workers(available_cores())
    writes = any(peer.kind_config.get("writable") for peer in scenario.peers)
    workers.begin(kinds, [peer.kind for peer in scenario.peers], writes_real_files=writes)
    try:
        with progress.bar("shrinking", hidden=args.json) as show:
            shrinker = Shrinker(
                scenario,
                kinds,
                max_runs=args.max_runs,
                progress=lambda state: show(state.runs, _describe(state)),
                workers=workers,
            )
            interrupted, recording = None, Recording()
            try:
                with using_snapshots(), closing(workers):
                    shrunk = shrinker.run()
                with using_recording(recording):
                    shrinker.confirm()
            except KeyboardInterrupt as signal:
                shrunk, interrupted = shrinker.so_far(), signal
    except InputError as error:  # the error names the scenario, not its file
        raise InputError(file=printable(args.file), field=error.problem.field, rule=error.problem.rule) from None
    write_file(path, (_header(args.file, shrunk) + emit(shrunk.scenario, brief=True)).encode())
    before, after = _sizes(scenario), _sizes(shrunk.scenario)
    if args.json:
        report = {
            "file": printable(str(path)),
            "failure": shrunk.failure.signature._asdict(),
            "failed_at_ns": shrunk.failure.at_ns,
        }
        counts = {"before": before, "after": after, "runs": shrunk.runs, "complete": shrunk.complete}
        formatting.print_json(report | counts)
    else:
        print(f"{shrunk}, at {formatting.exact_seconds(shrunk.failure.at_ns)}")
        for what, count in before.items():
            print(f"{what:<12} {count} -> {after.get(what, 0)}")
        print(f"{'minimum' if shrunk.complete else 'stopped'}      after {formatting.count(shrunk.runs, 'run')}")
        for note in _notes(scenario, shrunk.scenario):
            print(f"note         {note}")
        replay = shlex.join(("simharness", "run", printable(str(path))))
        print(f"replay       {replay}")
        if not shrunk.complete:
            print(f"go on        {shlex.join(('simharness', 'shrink', printable(str(path))))}")
        view = partial(record_run, shrunk.scenario, kinds, replay)
        page = write_failure_page(path.with_suffix(".html"), lambda: from_recording(recording, view)[0], kinds)
        print(f"view         {page}")
    if interrupted is not None:
        raise interrupted
    return PASSED if shrunk.complete else INCONCLUSIVE


def _notes(before: Scenario, after: Scenario) -> Iterator[str]:
    """Yield what a file without limits has kept, and how to allow more."""
    if before.shrink.faults is None and after.shrink.faults == ():
        yield "it also fails without faults. If correct code passes without them, list them as `faults` under [shrink]"
    if before.shrink == ShrinkLimits() and len(before.peers) > len({peer.kind for peer in before.peers}) + 1:
        yield "all peers stay. If correct code passes with N peers, add `min_peers = N` under [shrink]"


def _header(file: str, shrunk: Shrunk) -> str:
    name, failure = printable(Path(file).name), printable(str(shrunk.failure.signature))
    expected = f"# expected: fail-until-fix\n# failure: {printable(shrunk.failure.label)}"
    return f"{_MARK}{name}.\n#\n# reproduces: {failure}\n{expected}\n# extends: none\n\n"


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


def _describe(state: Progress) -> str:
    return f"{state.runs} runs, {formatting.describe_size(state.best)}"
