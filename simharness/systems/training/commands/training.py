"""`simharness training`: check simulated data-parallel training, and report the results.

`report` produces the full report. `scenarios` and `bench` each run one part of it, and `crosscheck`
compares our arithmetic with PyTorch. This module handles arguments, files and exit codes, and leaves
the work to `training.report`.

A scenario uses one of two *strategies*, ring all-reduce or a parameter server. The server variant
of `X.toml` is `X_ps.toml`. A *sweep* runs many randomly generated scenarios.
"""

import argparse
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from simharness.cli import formatting, progress
from simharness.cli.arguments import add_actions, refuse_with
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.report.html import plotting
from simharness.simulator.bundle.files import check_output_file, structured_io, write_file, write_files
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulator_version
from simharness.support.errors import InputError, UsageError, choose_bugs
from simharness.support.output_directory import ignore_in_git
from simharness.support.safe_repr import printable
from simharness.sweep.task import TWICE_EVERY
from simharness.systems.training.commands.inputs import (
    bug_rows,
    files_of,
    read_input,
    read_json,
    sweep_rows,
)
from simharness.systems.training.kind import require_numpy
from simharness.systems.training.report import page, report
from simharness.systems.training.report.bench import bench
from simharness.systems.training.report.first_failure import advice_for
from simharness.systems.training.report.report_schema import Finding, Invisible, Report, ReportedRun, TrainingRow
from simharness.systems.training.report.runner import (
    BUG_NAMES,
    File,
    bug_settings,
    foreign_to,
    invisible,
    run_file,
    run_pairs,
)
from simharness.systems.training.sweep import Jobs

FINDINGS: Final = Path(page.__file__).with_name("findings")
_DEFAULT_OUT: Final = Path(".simharness", "training")
_EXIT_CODES: Final = {"Fail": FAILED, "Abort": ABORTED, "Inconclusive": INCONCLUSIVE, "Pass": PASSED}
"""The exit code of each outcome, worst first."""
_QUICK_SCENARIOS: Final = ("clean_own", "one_death", "death_mid_reduce", "hub_crash", "lossy")
_SWEEP_SEEDS: Final = 50
_QUICK_SWEEP_SEEDS: Final = 2
# Extra runs of the correct code, which show how much a loss curve varies from seed to seed.
_NOISE_SEEDS: Final = 4
_QUICK_NOISE_SEEDS: Final = 2

_PAGE_HEAD_BYTES: Final = 1_000
_FAULT_FREE_SCENARIO: Final = "clean_own"
_MODELS: Final = ("linear", "sqhinge", "mlp")

_SCENARIO_HELP: Final = "scenario file, or a name in scenarios/training (default: all)"


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the actions of `simharness training`."""
    summaries = {
        "report": "run scenarios, a sweep and benchmarks; write a report",
        "scenarios": "run scenarios and show the first wrong step of each",
        "bench": "compare simulated step times with a cost model",
        "crosscheck": "compare the arithmetic with PyTorch DDP",
    }
    report, scenarios, bench, crosscheck = add_actions(parser, summaries)

    report.add_argument("names", nargs="*", metavar="NAME", help=_SCENARIO_HELP)
    report.add_argument("--out", metavar="DIR", help="output directory (default: .simharness/training)")
    report.add_argument(
        "--from", dest="source", metavar="FILE", help="render this report.json without running anything"
    )
    report.add_argument("--quick", action="store_true", help="use fewer scenarios, seeds and sizes")
    report.add_argument("--no-html", action="store_true", help="skip the HTML report, which needs the extra `report`")
    report.add_argument("--sweep", metavar="FILE", help="use this --out file of a sweep instead of running one")
    report.add_argument("--bugs", metavar="FILE", help="include this output of `simharness bugs --json`")

    scenarios.add_argument("names", nargs="*", metavar="NAME", help=_SCENARIO_HELP)
    scenarios.add_argument(
        "--bug",
        metavar="NAME",
        action="append",
        default=[],
        help="enable a planted bug and disable the guards (repeatable)",
    )

    bench.add_argument("--quick", action="store_true", help="use fewer sizes")

    crosscheck.add_argument("--out", metavar="FILE", help="save the results of PyTorch")
    crosscheck.add_argument(
        "--from", dest="source", metavar="FILE", help="use saved results (default: run PyTorch, extra `torch`)"
    )


def run(args: argparse.Namespace) -> int:
    """Run the action."""
    actions: dict[str, Callable[[argparse.Namespace], int]] = {
        "report": _report_action,
        "scenarios": _scenarios_action,
        "bench": _bench_action,
        "crosscheck": _crosscheck_action,
    }
    return actions[args.action](args)


# --- scenarios -------------------------------------------------------------------------------------------------------


def _scenarios_action(args: argparse.Namespace) -> int:
    """Run each scenario, and print its outcome with the first violation or the reason for an abort."""
    require_numpy()
    kinds = Kinds()
    bugs = choose_bugs(args.bug, BUG_NAMES)
    files = _files_supporting_bugs(files_of(args.names, kinds), bugs, named=bool(args.names))
    if not args.json:
        formatting.print_bugs(bugs)
        print(report.VERDICT_LEGEND, flush=True)
    runs: list[ReportedRun] = []
    for file in files:
        progress.step(file.shown)
        runs.append(run_file(file, kinds, bug_settings(*bugs) if bugs else None))
        progress.step("")
        if not args.json:
            print("\n".join(_run_lines(runs[-1])), flush=True)
    if args.json:
        formatting.print_json({"runs": [_run_as_json(result) for result in runs]})
    else:
        advice = advice_for([result.aborted.rule for result in runs if result.aborted is not None])
        if advice:
            print(f"to go on     {advice}")
    return _worst_exit_code([result.outcome for result in runs])


def _files_supporting_bugs(files: Sequence[File], bugs: Sequence[str], *, named: bool) -> list[File]:
    """Drop the files whose strategy lacks one of the planted `bugs`.

    Raises:
        UsageError: If no file is left, or if the user `named` the files and one would be dropped.
    """
    if not bugs:
        return list(files)
    supported_files = []
    for file in files:
        strategy = str(file.load(None).scenario.peers[0].kind_config.get("strategy", ""))
        unsupported_bugs = foreign_to(strategy, bugs)
        if not unsupported_bugs:
            supported_files.append(file)
        elif named:
            rule = f"{file.shown} is of strategy {strategy!r}, which has no code for {unsupported_bugs[0]}"
            raise UsageError("--bug", rule)
    if not supported_files:
        raise UsageError("--bug", "no strategy has all of these")
    return supported_files


def _run_lines(run: ReportedRun) -> list[str]:
    line = f"{formatting.coloured(run.outcome)} {run.name}  {run.strategy}  {report.verdict_symbols(run)}  "
    line += f"{formatting.count(len(run.steps), 'step')}, "
    line += f"{run.discriminating} discriminating, {formatting.count(run.counters.get('TrainRollback', 0), 'rollback')}"
    return [line, *(f"{'':13}{words}" for words in report.failure_lines(run))]


def _run_as_json(run: ReportedRun) -> dict[str, Any]:
    return {
        "name": run.name,
        "strategy": run.strategy,
        "bugs": run.bugs,
        "outcome": run.outcome,
        "marks": report.verdict_symbols(run),
        "steps": len(run.steps),
        "discriminating": run.discriminating,
        "rollbacks": run.counters.get("TrainRollback", 0),
        "digest": run.digest,
        "broken": formatting.plain(run.broken),
        "aborted": formatting.plain(run.aborted),
    }


def _worst_exit_code(outcomes: Sequence[str]) -> int:
    for outcome, code in _EXIT_CODES.items():
        if outcome in outcomes:
            return code
    return PASSED


# --- report ----------------------------------------------------------------------------------------------------------


def _report_action(args: argparse.Namespace) -> int:
    """Build or load the report, write `report.json` and `index.html`, and print a summary."""
    if args.source:
        refuse_with(args, "--from", "names", "sweep", "bugs", "quick")
    else:
        require_numpy()
    if not args.no_html:
        plotting.require_plotly()

    # Check the output paths before the slow part. Only an earlier report may be overwritten.
    out = _DEFAULT_OUT if args.out is None else Path(args.out)
    json_path = out.joinpath("report.json")
    html_path = out.joinpath("index.html")
    check_output_file(json_path, _json_recogniser(Report), by="training report", field="--out")
    if not args.no_html:
        check_output_file(html_path, _is_page, by="training report", field="--out")

    content = report.decode(read_input(args.source), printable(args.source)) if args.source else _build_report(args)
    outputs = {json_path: report.encode(content)}
    if not args.no_html:
        outputs[html_path] = page.page(content).encode()
    with structured_io(out):
        out.mkdir(parents=True, exist_ok=True)
        ignore_in_git(out)
        write_files(outputs)

    files = [printable(str(path)) for path in outputs]
    code = _EXIT_CODES[report.outcome_of(content)]
    if args.json:
        formatting.print_json({"files": files, "runs": [_run_as_json(result) for result in content.runs]})
    else:
        print("\n".join([*map(printable, report.lines(content)), *(f"written      {file}" for file in files)]))
    return code


def _json_recogniser(schema: type[Any]) -> Callable[[bytes], bool]:
    """Return a predicate that tests whether a file's content is JSON of the type `schema`."""

    def matches_schema(data: bytes) -> bool:
        try:
            msgspec.json.decode(data, type=schema)
        except (msgspec.MsgspecError, RecursionError):
            return False
        return True

    return matches_schema


def _is_page(data: bytes) -> bool:
    return f"<title>{page.TITLE}</title>".encode() in data[:_PAGE_HEAD_BYTES]


def _build_report(args: argparse.Namespace) -> Report:
    kinds = Kinds()
    files = _index_by_name(files_of(args.names, kinds))
    if args.quick and not args.names:
        files = {name: file for name, file in files.items() if name.removesuffix("_ps") in _QUICK_SCENARIOS}
    sweep = () if args.sweep is None else sweep_rows(args.sweep)
    bugs = () if args.bugs is None else bug_rows(args.bugs)
    pairs = run_pairs(files, kinds, progress=progress.step)
    curves = (
        _compare_loss_curves(files[_FAULT_FREE_SCENARIO], kinds, quick=args.quick)
        if _FAULT_FREE_SCENARIO in files
        else []
    )
    if args.sweep is None:
        sweep = _run_sweep(_QUICK_SWEEP_SEEDS if args.quick else _SWEEP_SEEDS)
    benchmarks = bench(kinds, quick=args.quick, progress=progress.step)
    progress.step("")
    content = Report(
        version=simulator_version(),
        quick=args.quick,
        pairs=pairs,
        invisible=tuple(curves),
        sweep=sweep,
        bugs=bugs,
        bench=benchmarks,
        findings=all_findings(),
    )
    return report.normal(content)


def _compare_loss_curves(file: File, kinds: Kinds, *, quick: bool) -> list[Invisible]:
    """Measure, for each model, how much a gradient-weighting bug changes the loss curve."""
    models = _MODELS[:1] if quick else _MODELS
    noise_seeds = _QUICK_NOISE_SEEDS if quick else _NOISE_SEEDS
    comparisons = []
    for model in models:
        progress.step(f"{file.name} with the model {model}, and with a wrong weighting")
        comparisons.append(invisible(file, model, kinds, others=noise_seeds))
    return comparisons


def _index_by_name(files: Sequence[File]) -> dict[str, File]:
    """Index files by name, which is how the report pairs `X` with `X_ps`.

    Raises:
        InputError: If two files have the same name.
    """
    by_name: dict[str, File] = {}
    for file in files:
        if file.name in by_name:
            rule = f"has the bare name of {by_name[file.name].shown}; a report tells schedules by their names"
            raise InputError(file=file.shown, field="NAME", rule=rule)
        by_name[file.name] = file
    return by_name


def _run_sweep(seeds: int) -> tuple[TrainingRow, ...]:
    """Run the first seeds of the sweep under both strategies and both data policies."""
    jobs = Jobs("training")
    rows = []
    for seed in range(seeds):
        progress.step(f"seed {seed} of {seeds}")
        rows += [jobs.row(seed, case, twice=seed % TWICE_EVERY == 0) for case in jobs.cases]
    return tuple(msgspec.convert(rows, list[TrainingRow]))


# --- the other parts -------------------------------------------------------------------------------------------------


def _bench_action(args: argparse.Namespace) -> int:
    """Print assumed and simulated step times."""
    require_numpy()
    result = bench(Kinds(), quick=args.quick, progress=progress.step)
    progress.step("")
    if args.json:
        formatting.print_json(formatting.plain(result))
    else:
        print("\n".join(report.bench_table(result)))
    return PASSED


def _crosscheck_action(args: argparse.Namespace) -> int:
    """Compare our gradients with PyTorch's, either from a fresh run or from a recording."""
    require_numpy()
    from simharness.systems.training.report import crosscheck  # noqa: PLC0415  # it computes with numpy

    if args.source:
        refuse_with(args, "--from", "out")
        recorded = read_json(args.source, crosscheck.TorchRecording)
    else:
        target = None if args.out is None else Path(args.out)
        if target is not None:
            check_output_file(
                target, _json_recogniser(crosscheck.TorchRecording), by="training crosscheck", field="--out"
            )
        with tempfile.TemporaryDirectory(prefix="simharness-ddp-") as scratch:
            recorded = crosscheck.record(str(Path(scratch, "store")))
        if target is not None:
            with structured_io(target):
                target.parent.mkdir(parents=True, exist_ok=True)
                write_file(target, msgspec.json.format(msgspec.json.encode(recorded), indent=1) + b"\n")
    results = crosscheck.checks(recorded)
    if args.json:
        formatting.print_json(
            {"torch": recorded.torch, "checks": [check._asdict() | {"holds": check.holds} for check in results]}
        )
    else:
        print(f"torch        {printable(recorded.torch)}, gloo, two processes, float64")
        for check in results:
            print(f"{formatting.coloured('Pass' if check.holds else 'Fail')} {report.check_line(check)}")
    return PASSED if all(check.holds for check in results) else FAILED


def all_findings() -> tuple[Finding, ...]:
    """Load the write-ups of this project's own past mistakes, with the misleading ones first."""
    findings = [msgspec.toml.decode(path.read_bytes(), type=Finding) for path in sorted(FINDINGS.glob("*.toml"))]
    return tuple(sorted(findings, key=lambda finding: not finding.confidently_wrong))
