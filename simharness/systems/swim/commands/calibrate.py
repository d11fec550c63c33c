"""`simharness swim calibrate`: check that simulated SWIM runs match real ones.

A *pair* is a scenario together with the real run that it should reproduce. By default, that is a
run captured in production, whose published figures are the *reference*. The command then also
checks the *relations* between runs, such as the ratio of a metric in two of them. With `--live`,
each scenario is instead compared with live runs of itself on this machine.

This module handles arguments, files and output. The comparisons are in `swim.calibration`.
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from simharness.cli import arguments, formatting, progress
from simharness.cli.exit_codes import FAILED, INCONCLUSIVE, PASSED
from simharness.report.html import plotting
from simharness.simulator.bundle.files import (
    check_output_directory,
    check_output_file,
    is_temporary,
    read_named,
    structured_io,
    write_files,
)
from simharness.simulator.bundle.manifest import check_bundle_output, is_bundle
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.simulator.scenario_files.loader import load
from simharness.support import canonical_json
from simharness.support.errors import InputError, UsageError
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.calibration import corpus, live, report
from simharness.systems.swim.calibration.compare import JUDGED, MetricVerdict, PairComparison
from simharness.systems.swim.calibration.corpus import Reference, read_reference, read_tolerances, tolerances_for
from simharness.systems.swim.calibration.cross_run import RELATIONS, across
from simharness.systems.swim.calibration.pairs import calibrate, paired_run

if TYPE_CHECKING:
    from simharness.systems.swim.calibration.live_vs_simulated import BothWays

_SCENARIOS: Final = Path("scenarios", "calibration")
_LIVE_SCENARIOS: Final = "live_*.toml"
_DEFAULT_OUT: Final = Path(".simharness", "calibration")
_CAPTURED_TITLE: Final = "Calibration"
_LIVE_TITLE: Final = "Live and simulated"
_PAGE_HEAD_BYTES: Final = 1_000
"""Number of bytes at the start of a page that contain its title."""

_DEFAULT_REPEATS: Final = 8
_EXIT_CODES: Final = {
    MetricVerdict.FAIL: FAILED,
    MetricVerdict.INCONCLUSIVE: INCONCLUSIVE,
    MetricVerdict.KNOWN_MISMATCH: PASSED,
    MetricVerdict.PASS: PASSED,
}
"""Exit codes, worst first."""


class _Result(NamedTuple):
    """One comparison, in the forms in which it is printed and written."""

    part: report.ReportPart
    verdict: MetricVerdict
    text: list[str]
    facts: dict[str, Any]
    """Fields of the JSON output beside those of the comparison."""
    metrics: Any
    """The run's `Metrics`. For a live pair, a dict with the metrics of both sides."""
    bundles: tuple[str, ...]

    def plain(self) -> dict[str, Any]:
        """Return the result as plain data for JSON."""
        return self.facts | report.plain(self.part.comparison) | {"verdict": self.verdict}


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument(
        "pairs", nargs="*", metavar="PAIR", help="scenario file or name, or SCENARIO=METRICS (default: all)"
    )
    parser.add_argument("--out", metavar="DIR", help="output directory (default: .simharness/calibration)")
    parser.add_argument("--seed", type=arguments.unsigned, metavar="N", help="override the scenario seed")
    parser.add_argument("--live", action="store_true", help="compare with live runs instead of captured runs")
    parser.add_argument(
        "--repeats", type=arguments.count, metavar="N", help="with --live: number of seeds per scenario (default: 8)"
    )
    parser.add_argument("--no-html", action="store_true", help="skip the HTML report, which needs the extra `report`")


def run(args: argparse.Namespace) -> int:
    """Run every pair, print the results, and write `calibration.json`, `report.html` and the bundles."""
    if args.repeats is not None and not args.live:
        raise UsageError("--repeats", "only live runs are repeated; add --live")
    if not args.no_html:
        plotting.require_plotly()
    out = _DEFAULT_OUT if args.out is None else Path(args.out)
    _check_output(out)
    relations = None if args.live else _load_relations()
    results: list[_Result] = []
    run_pairs = _run_live_pairs if args.live else _run_captured_pairs
    for result in run_pairs(args, out):
        results.append(result)
        if not args.json:
            formatting.print_bugs(result.facts["bugs"])
            _print_comparison(result.text, result.verdict)

    cross_run = None
    if relations is not None:
        runs = {result.part.comparison.reference: result.metrics for result in results}
        cross_run = across(relations, runs, _load_tolerances())
    if cross_run is not None and not args.json:
        heading = f"relations    between the runs of {len(results)} pairs"
        _print_comparison([heading, *report.table(cross_run)], cross_run.verdict)
    return _write_reports(args, out, results, cross_run)


def _write_reports(
    args: argparse.Namespace, out: Path, results: Sequence[_Result], cross_run: PairComparison | None
) -> int:
    """Write the report files, print their names, and return the exit code of the worst verdict."""
    parts = [result.part for result in results]
    verdicts = [result.verdict for result in results]
    cross_run_json: dict[str, Any] = {} if args.live else {"across": None}
    if cross_run is not None:
        parts.append(report.ReportPart(comparison=cross_run, ours=()))
        verdicts.append(cross_run.verdict)
        cross_run_json["across"] = report.plain(cross_run)

    pairs_with_metrics = [result.plain() | {"metrics": formatting.plain(result.metrics)} for result in results]
    document = canonical_json.pretty({"pairs": pairs_with_metrics, **cross_run_json})
    files = {out.joinpath("calibration.json"): document + b"\n"}
    if not args.no_html:
        title = _LIVE_TITLE if args.live else _CAPTURED_TITLE
        files[out.joinpath("report.html")] = report.page(title, parts).encode()
    write_files(files)

    written = [printable(str(file)) for file in files]
    written += [printable(bundle) for result in results for bundle in result.bundles]
    verdict = next(verdict for verdict in _EXIT_CODES if verdict in verdicts)
    if args.json:
        pairs = [result.plain() for result in results]
        formatting.print_json({"verdict": verdict, "files": written, "pairs": pairs, **cross_run_json})
    else:
        print("\n".join(f"written      {file}" for file in written))
    return _EXIT_CODES[verdict]


def _check_output(out: Path) -> None:
    """Check that `out` is free, or holds only the files and bundles of an earlier calibration."""
    files = {"calibration.json": _is_calibration, "report.html": _is_report}

    def is_ours(entry: Path) -> bool:
        return entry.name in files or is_temporary(entry.name) or (is_bundle(entry) and not entry.is_symlink())

    check_output_directory(out, lambda directory: all(map(is_ours, sorted(directory.iterdir()))), "a calibration")
    for name, recognises in files.items():
        check_output_file(out / name, recognises, by="this command")


def _print_comparison(text: Sequence[str], verdict: MetricVerdict) -> None:
    if verdict is MetricVerdict.INCONCLUSIVE:
        text = [*text, "undecided    too few metrics could be judged. Use longer runs, and an idle machine for --live"]
    print("\n".join([*text, f"verdict      {verdict}\n"]))


def _is_calibration(data: bytes) -> bool:
    try:
        document = canonical_json.parse(data)
    except ValueError:
        return False
    return isinstance(document, dict) and "pairs" in document


def _is_report(data: bytes) -> bool:
    return any(
        f"<title>{title}</title>".encode() in data[:_PAGE_HEAD_BYTES] for title in (_CAPTURED_TITLE, _LIVE_TITLE)
    )


def _read_text(path: Path) -> str:
    with structured_io(path):
        return read_named(path).decode()


def _scenario_path(argument: str) -> Path:
    """Return the named file. A bare name refers to a file of the default folder."""
    file = Path(argument)
    return file if file.suffix == ".toml" or len(file.parts) > 1 else _SCENARIOS.joinpath(f"{argument}.toml")


def _check_distinct(names: Sequence[str]) -> None:
    for index, name in enumerate(names):
        if name in names[:index]:
            rule = f"two pairs would share the bundle directories of {name}"
            raise InputError(file=printable(name), field="PAIR", rule=rule)


# --- captured runs ----------------------------------------------------------------------------------------------------


def _run_captured_pairs(args: argparse.Namespace, out: Path) -> Iterator[_Result]:
    """Run scenarios and compare them with published figures. All input is checked before the first run."""
    kinds = Kinds()
    tolerances = _load_tolerances()
    pairs = []
    for argument in args.pairs or _find_paired_scenarios():
        scenario, _, figures = argument.partition("=")
        file = _scenario_path(scenario)
        loaded = load(file, kinds, seed=args.seed)
        reference = _load_reference(Path(figures) if figures else _reference_path(file))
        pairs.append((file.stem, loaded, reference, tolerances_for(reference, tolerances)))
    _check_distinct([name for name, *_ in pairs])
    with structured_io(out):
        for name, *_ in pairs:
            check_bundle_output(out.joinpath(name))

    for name, loaded, reference, run_tolerances in pairs:
        directory = out.joinpath(name)
        result = calibrate(loaded, reference, tolerances, directory, kinds, name=name, drive=progress.finish)
        part = report.ReportPart(
            comparison=result.comparison,
            ours=(result.metrics,),
            reference=reference,
            tolerances=run_tolerances,
            facts=(f"{result.seeds_text}; bugs switched on: {', '.join(result.bugs) or 'none'}",),
        )
        heading = f"pair         {name} against {reference.run_id}  {result.seeds_text}"
        facts = {"seed": result.seed, "median_of": result.seeds, "bugs": result.bugs}
        text = [heading, *report.table(result.comparison)]
        yield _Result(part, result.comparison.verdict, text, facts, result.metrics, (str(directory),))


def _load_relations() -> Reference | None:
    """Read the relations between captured runs, if the default folder has any."""
    file = _SCENARIOS.joinpath("corpus", RELATIONS)
    return _load_reference(file) if file.exists() else None


def _load_tolerances() -> corpus.Tolerances:
    return read_tolerances(_read_text(Path(corpus.__file__).with_name(corpus.FILE)), corpus.FILE)


def _find_paired_scenarios() -> list[str]:
    """Return every scenario of the default folder that names a captured run.

    Raises:
        UsageError: If there is none.
    """
    files = [str(path) for path in sorted(_SCENARIOS.glob("*.toml")) if paired_run(_read_text(path)) is not None]
    if not files:
        rule = f"{_SCENARIOS} holds no scenario with a line `# pairs with: RUN`; name a file"
        raise UsageError("PAIR", rule)
    return files


def _load_reference(file: Path) -> Reference:
    with structured_io(file):
        data = read_named(file)
    return read_reference(data, printable(str(file)))


def _reference_path(file: Path) -> Path:
    captured = paired_run(_read_text(file))
    if captured is None:
        rule = "the opening comment has no line `# pairs with: RUN`; add it, or write SCENARIO=METRICS"
        raise InputError(file=printable(str(file)), field="# pairs with", rule=rule)
    if not is_valid_id(captured):  # it becomes part of a path
        raise InputError(file=printable(str(file)), field="# pairs with", rule=ID_RULE)
    return file.parent.joinpath("corpus", captured, "metrics.json")


# --- live runs --------------------------------------------------------------------------------------------------------


def _run_live_pairs(args: argparse.Namespace, out: Path) -> Iterator[_Result]:
    """Run scenarios live and simulated. All input is checked before the first run."""
    from simharness.systems.swim.calibration.live_vs_simulated import plan, run_both_ways  # noqa: PLC0415  # needs `live/`

    kinds = Kinds()
    repeats = _DEFAULT_REPEATS if args.repeats is None else args.repeats
    tolerance = live.read_live_tolerance(_read_text(Path(live.__file__).with_name(live.FILE)), live.FILE)
    files = [_scenario_path(argument) for argument in args.pairs] or sorted(_SCENARIOS.glob(_LIVE_SCENARIOS))
    if not files:
        rule = f"{_SCENARIOS} holds no {_LIVE_SCENARIOS}; name a file"
        raise UsageError("PAIR", rule)
    _check_distinct([file.stem for file in files])
    plans = [plan(file, out, kinds, repeats=repeats, seed=args.seed) for file in files]
    for planned in plans:
        yield _live_result(run_both_ways(planned, kinds, tolerance, say=_print_progress))


def _print_progress(line: str) -> None:
    """Print the progress, because live runs take long."""
    print(line, file=sys.stderr, flush=True)


def _live_result(pair: "BothWays") -> _Result:
    seeds = f"seeds {pair.seeds[0]} to {pair.seeds[-1]}"
    late = ", ".join(f"{late_ns // NS_PER_MS} ms" for late_ns in pair.late_ns)
    timing_note = (
        f"a hop takes {pair.hop_ns} ns longer than its link; latest ticks {late or '-'} late; "
        f"{pair.left_out} left out, in which a tick came a whole period late"
    )
    part = report.ReportPart(
        comparison=pair.comparison,
        ours=pair.simulated,
        theirs=pair.live,
        facts=(
            f"ours: simulated; theirs: live; {seeds}",
            f"bugs switched on: {', '.join(pair.bugs) or 'none'}",
            timing_note,
        ),
    )
    text = [
        f"pair         {pair.name}, simulated (ours) against live (theirs)  {seeds}",
        # The table's last line is its coverage. Replace it, so that it counts the hidden rows too.
        *report.table(_without_node_events(pair.comparison))[:-1],
        f"coverage     {pair.comparison.coverage}",
        f"live runs    {timing_note}",
    ]
    facts = {name: getattr(pair, name) for name in ("seeds", "bugs", "hop_ns", "late_ns", "left_out")}
    return _Result(part, pair.verdict, text, facts, {"simulated": pair.simulated, "live": pair.live}, pair.bundles)


def _without_node_events(comparison: PairComparison) -> PairComparison:
    """Shorten a table for the terminal: hide unjudged rows, and the many `events.*` rows that pass."""
    rows = [
        row
        for row in comparison.rows
        if row.verdict in JUDGED and not (row.verdict is MetricVerdict.PASS and row.metric.startswith("events."))
    ]
    return msgspec.structs.replace(comparison, rows=tuple(rows))
