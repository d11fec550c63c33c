"""`simharness swim calibrate`: compare scenarios with the captured runs that they reproduce, or with live runs of themselves."""

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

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
from simharness.systems.swim.calibration.live_vs_simulated import BothWays, plan, run_both_ways
from simharness.systems.swim.calibration.pairs import calibrate, paired_run

_SCENARIOS: Final = Path("scenarios", "calibration")
_LIVE_SCENARIOS: Final = "live_*.toml"
_OUT: Final = Path(".simharness", "calibration")
_TITLES: Final = ("Calibration", "Live and simulated")
_HEAD: Final = 1_000
"""Number of bytes at the start of a page that contain its title."""

_REPEATS: Final = 8
_CODES: Final = {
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
    out = _OUT if args.out is None else Path(args.out)
    _check_output(out)
    relations = None if args.live else _relations()
    results: list[_Result] = []
    for result in _live_pairs(args, out) if args.live else _captured_pairs(args, out):
        results.append(result)
        if not args.json:
            formatting.print_bugs(result.facts["bugs"])
            _print(result.text, result.verdict)
    more: dict[str, Any] = {}
    parts, verdicts = [result.part for result in results], [result.verdict for result in results]
    if not args.live:
        runs = {result.part.comparison.reference: result.metrics for result in results}
        between = None if relations is None else across(relations, runs, _tolerances())
        more["across"] = None if between is None else report.plain(between)
        if between is not None:
            parts.append(report.ReportPart(comparison=between, ours=()))
            verdicts.append(between.verdict)
            if not args.json:
                head = f"relations    between the runs of {len(results)} pairs"
                _print([head, *report.table(between)], between.verdict)
    full = [result.plain() | {"metrics": formatting.plain(result.metrics)} for result in results]
    files = {out.joinpath("calibration.json"): canonical_json.pretty({"pairs": full, **more}) + b"\n"}
    if not args.no_html:
        files[out.joinpath("report.html")] = report.page(_TITLES[args.live], parts).encode()
    write_files(files)
    written = [printable(str(file)) for file in (*files, *(bundle for result in results for bundle in result.bundles))]
    verdict = next(verdict for verdict in _CODES if verdict in verdicts)
    if args.json:
        pairs = [result.plain() for result in results]
        formatting.print_json({"verdict": verdict, "files": written, "pairs": pairs, **more})
    else:
        print("\n".join(f"written      {file}" for file in written))
    return _CODES[verdict]


def _check_output(out: Path) -> None:
    """Check that `out` is free, or holds only the files and bundles of an earlier calibration."""
    files = {"calibration.json": _is_calibration, "report.html": _is_report}

    def is_ours(entry: Path) -> bool:
        return entry.name in files or is_temporary(entry.name) or (is_bundle(entry) and not entry.is_symlink())

    check_output_directory(out, lambda directory: all(map(is_ours, sorted(directory.iterdir()))), "a calibration")
    for name, recognises in files.items():
        check_output_file(out / name, recognises, by="this command")


def _print(text: Sequence[str], verdict: MetricVerdict) -> None:
    print("\n".join([*text, f"verdict      {verdict}\n"]))


def _is_calibration(data: bytes) -> bool:
    try:
        document = canonical_json.parse(data)
    except ValueError:
        return False
    return isinstance(document, dict) and "pairs" in document


def _is_report(data: bytes) -> bool:
    return any(f"<title>{title}</title>".encode() in data[:_HEAD] for title in _TITLES)


def _text(path: Path) -> str:
    with structured_io(path):
        return read_named(path).decode()


def _scenario(word: str) -> Path:
    """Return the named file. A bare name refers to a file of the default folder."""
    file = Path(word)
    return file if file.suffix == ".toml" or len(file.parts) > 1 else _SCENARIOS.joinpath(f"{word}.toml")


def _check_distinct(names: Sequence[str]) -> None:
    for index, name in enumerate(names):
        if name in names[:index]:
            rule = f"two pairs would share the bundle directories of {name}"
            raise InputError(file=printable(name), field="PAIR", rule=rule)


# --- captured runs ----------------------------------------------------------------------------------------------------


def _captured_pairs(args: argparse.Namespace, out: Path) -> Iterator[_Result]:
    """Run scenarios and compare them with published figures. All input is checked before the first run."""
    kinds, tolerances = Kinds(), _tolerances()
    pairs = []
    for word in args.pairs or _all_captured():
        scenario, _, figures = word.partition("=")
        file = _scenario(scenario)
        loaded = load(file, kinds, seed=args.seed)
        reference = _reference(Path(figures) if figures else _figures_of(file))
        pairs.append((file.stem, loaded, reference, tolerances_for(reference, tolerances)))
    _check_distinct([name for name, *_ in pairs])
    with structured_io(out):
        for name, *_ in pairs:
            check_bundle_output(out.joinpath(name))
    for name, loaded, reference, rows in pairs:
        directory = out.joinpath(name)
        done = calibrate(loaded, reference, tolerances, directory, kinds, name=name, drive=progress.finish)
        part = report.ReportPart(
            comparison=done.comparison,
            ours=(done.metrics,),
            reference=reference,
            tolerances=rows,
            facts=(f"{done.seeds_text}; bugs switched on: {', '.join(done.bugs) or 'none'}",),
        )
        head = f"pair         {name} against {reference.run_id}  {done.seeds_text}"
        facts = {"seed": done.seed, "median_of": done.seeds, "bugs": done.bugs}
        text = [head, *report.table(done.comparison)]
        yield _Result(part, done.comparison.verdict, text, facts, done.metrics, (str(directory),))


def _relations() -> Reference | None:
    """Read the relations between captured runs, if the default folder has any."""
    file = _SCENARIOS.joinpath("corpus", RELATIONS)
    return _reference(file) if file.exists() else None


def _tolerances() -> corpus.Tolerances:
    return read_tolerances(_text(Path(corpus.__file__).with_name(corpus.FILE)), corpus.FILE)


def _all_captured() -> list[str]:
    """Return every scenario of the default folder that names a captured run.

    Raises:
        UsageError: If there is none.
    """
    files = [str(path) for path in sorted(_SCENARIOS.glob("*.toml")) if paired_run(_text(path)) is not None]
    if not files:
        rule = f"{_SCENARIOS} holds no scenario with a line `# pairs with: RUN`; name a file"
        raise UsageError("PAIR", rule)
    return files


def _reference(directory: Path) -> Reference:
    with structured_io(directory):
        data = read_named(directory)
    return read_reference(data, printable(str(directory)))


def _figures_of(file: Path) -> Path:
    captured = paired_run(_text(file))
    if captured is None:
        rule = "the opening comment has no line `# pairs with: RUN`; add it, or write SCENARIO=METRICS"
        raise InputError(file=printable(str(file)), field="# pairs with", rule=rule)
    if not is_valid_id(captured):  # it becomes part of a path
        raise InputError(file=printable(str(file)), field="# pairs with", rule=ID_RULE)
    return file.parent.joinpath("corpus", captured, "metrics.json")


# --- live runs --------------------------------------------------------------------------------------------------------


def _live_pairs(args: argparse.Namespace, out: Path) -> Iterator[_Result]:
    """Run scenarios live and simulated. All input is checked before the first run."""
    kinds, repeats = Kinds(), _REPEATS if args.repeats is None else args.repeats
    tolerance = live.read_live_tolerance(_text(Path(live.__file__).with_name(live.FILE)), live.FILE)
    files = [_scenario(word) for word in args.pairs] or sorted(_SCENARIOS.glob(_LIVE_SCENARIOS))
    if not files:
        rule = f"{_SCENARIOS} holds no {_LIVE_SCENARIOS}; name a file"
        raise UsageError("PAIR", rule)
    _check_distinct([file.stem for file in files])
    for planned in [plan(file, out, kinds, repeats=repeats, seed=args.seed) for file in files]:
        yield _live_result(run_both_ways(planned, kinds, tolerance, say=_say))


def _say(line: str) -> None:
    """Print the progress, because live runs take long."""
    print(line, file=sys.stderr, flush=True)


def _live_result(pair: BothWays) -> _Result:
    seeds = f"seeds {pair.seeds[0]} to {pair.seeds[-1]}"
    late = ", ".join(f"{late_ns // NS_PER_MS} ms" for late_ns in pair.late_ns)
    machine = (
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
            machine,
        ),
    )
    text = [
        f"pair         {pair.name}, simulated (ours) against live (theirs)  {seeds}",
        *report.table(_without_node_events(pair.comparison))[:-1],
        f"coverage     {pair.comparison.coverage}",
        f"live runs    {machine}",
    ]
    facts = {name: getattr(pair, name) for name in ("seeds", "bugs", "hop_ns", "late_ns", "left_out")}
    return _Result(part, pair.verdict, text, facts, {"simulated": pair.simulated, "live": pair.live}, pair.bundles)


def _without_node_events(comparison: PairComparison) -> PairComparison:
    """Drop the rows that count the events of each node, unless they fail. There are many of them."""
    rows = [
        row
        for row in comparison.rows
        if row.verdict in JUDGED and not (row.verdict is MetricVerdict.PASS and row.metric.startswith("events."))
    ]
    return msgspec.structs.replace(comparison, rows=tuple(rows))
