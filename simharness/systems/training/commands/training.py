"""`simharness training`: the report on data-parallel training, and the parts that it is made of."""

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
from simharness.sweep.run_seeds import TWICE_EVERY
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
from simharness.systems.training.report.report_schema import Finding, Report, ReportedRun, TrainingRow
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
_OUT: Final = Path(".simharness", "training")
_CODES: Final = {"Fail": FAILED, "Abort": ABORTED, "Inconclusive": INCONCLUSIVE, "Pass": PASSED}
"""From the worst on."""
_QUICK: Final = ("clean_own", "one_death", "death_mid_reduce", "hub_crash", "lossy")
_SEEDS: Final = {False: 50, True: 2}
"""How many seeds a report sweeps, by whether it is quick."""

_OTHERS: Final = {False: 4, True: 2}
"""Under how many other seeds the clean run shows its noise, likewise."""

_HEAD: Final = 1_000
_CLEAN: Final = "clean_own"
_MODELS: Final = ("linear", "sqhinge", "mlp")

_SCENARIO: Final = "scenario file, or a name in scenarios/training (default: all)"


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the actions of `simharness training`."""
    summaries = {
        "report": "run scenarios, a sweep and benchmarks; write a report",
        "scenarios": "run scenarios and show the first wrong step of each",
        "bench": "compare simulated step times with a cost model",
        "crosscheck": "compare the arithmetic with PyTorch DDP",
    }
    report, scenarios, bench, crosscheck = add_actions(parser, summaries)

    report.add_argument("names", nargs="*", metavar="NAME", help=_SCENARIO)
    report.add_argument("--out", metavar="DIR", help="output directory (default: .simharness/training)")
    report.add_argument(
        "--from", dest="source", metavar="FILE", help="render this report.json without running anything"
    )
    report.add_argument("--quick", action="store_true", help="use fewer scenarios, seeds and sizes")
    report.add_argument("--no-html", action="store_true", help="skip the HTML report, which needs the extra `report`")
    report.add_argument("--sweep", metavar="FILE", help="use this --out file of a sweep instead of running one")
    report.add_argument("--bugs", metavar="FILE", help="include this output of `simharness bugs --json`")

    scenarios.add_argument("names", nargs="*", metavar="NAME", help=_SCENARIO)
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
        "report": _report,
        "scenarios": _scenarios,
        "bench": _bench,
        "crosscheck": _crosscheck,
    }
    return actions[args.action](args)


# --- scenarios -------------------------------------------------------------------------------------------------------


def _scenarios(args: argparse.Namespace) -> int:
    """Run files, each under its own strategy; say of one that fails when it broke, of one that is stopped when, where and why."""
    require_numpy()
    kinds, bugs = Kinds(), choose_bugs(args.bug, BUG_NAMES)
    files = _with_bugs(files_of(args.names, kinds), bugs, named=bool(args.names))
    if not args.json:
        formatting.print_bugs(bugs)
        print(report.MARKS, flush=True)
    runs: list[ReportedRun] = []
    for file in files:
        progress.step(file.shown)
        runs.append(run_file(file, kinds, bug_settings(*bugs) if bugs else None))
        progress.step("")
        if not args.json:
            print("\n".join(_run_lines(runs[-1])), flush=True)
    if args.json:
        formatting.print_json({"runs": [_plain_run(each) for each in runs]})
    elif further := advice_for([each.aborted.rule for each in runs if each.aborted is not None]):
        print(f"to go on     {further}")
    return _worst([each.outcome for each in runs])


def _with_bugs(files: Sequence[File], bugs: Sequence[str], *, named: bool) -> list[File]:
    """Return the files whose strategy has code for every bug.

    Raises:
        UsageError: If a file that was named is of the other strategy, or none is left.
    """
    kept = []
    for file in files:
        strategy = str(file.load(None).scenario.peers[0].kind_config.get("strategy", "")) if bugs else ""
        foreign = foreign_to(strategy, bugs)
        if not foreign:
            kept.append(file)
        elif named:
            rule = f"{file.shown} is of strategy {strategy!r}, which has no code for {foreign[0]}"
            raise UsageError("--bug", rule)
    if not kept:
        raise UsageError("--bug", "no strategy has all of these")
    return kept


def _run_lines(run: ReportedRun) -> list[str]:
    line = f"{formatting.coloured(run.outcome)} {run.name}  {run.strategy}  {report.marks(run)}  "
    line += f"{formatting.count(len(run.steps), 'step')}, "
    line += f"{run.discriminating} discriminating, {formatting.count(run.counters.get('TrainRollback', 0), 'rollback')}"
    return [line, *(f"{'':13}{words}" for words in report.ends(run))]


def _plain_run(run: ReportedRun) -> dict[str, Any]:
    return {
        "name": run.name,
        "strategy": run.strategy,
        "bugs": run.bugs,
        "outcome": run.outcome,
        "marks": report.marks(run),
        "steps": len(run.steps),
        "discriminating": run.discriminating,
        "rollbacks": run.counters.get("TrainRollback", 0),
        "digest": run.digest,
        "broken": formatting.plain(run.broken),
        "aborted": formatting.plain(run.aborted),
    }


def _worst(outcomes: Sequence[str]) -> int:
    return next(code for word, code in _CODES.items() if word in outcomes or word == "Pass")


# --- report ----------------------------------------------------------------------------------------------------------


def _report(args: argparse.Namespace) -> int:
    """Run everything, or take it from a file; write `report.json` and `index.html`; print the summary."""
    if args.source:
        refuse_with(args, "--from", "names", "sweep", "bugs", "quick")
    else:
        require_numpy()
    if not args.no_html:
        plotting.require_plotly()
    out = _OUT if args.out is None else Path(args.out)
    places = [out.joinpath("report.json"), *([] if args.no_html else [out.joinpath("index.html")])]
    for target in places:
        check_output_file(
            target, _is_page if target.suffix == ".html" else _is(Report), by="training report", field="--out"
        )
    content = report.decode(read_input(args.source), printable(args.source)) if args.source else _made(args)
    texts = [report.encode(content), *([] if args.no_html else [page.page(content).encode()])]
    with structured_io(out):
        out.mkdir(parents=True, exist_ok=True)
        ignore_in_git(out)
        write_files(dict(zip(places, texts, strict=True)))
    files = [printable(str(target)) for target in places]
    code = _CODES[report.outcome_of(content)]
    if args.json:
        formatting.print_json({"files": files, "runs": [_plain_run(each) for each in content.runs]})
    else:
        print("\n".join([*map(printable, report.lines(content)), *(f"written      {file}" for file in files)]))
    return code


def _is(form: type[Any]) -> Callable[[bytes], bool]:
    """Return what tells whether a file is a JSON document of ours."""

    def known(data: bytes) -> bool:
        try:
            msgspec.json.decode(data, type=form)
        except (msgspec.MsgspecError, RecursionError):
            return False
        return True

    return known


def _is_page(data: bytes) -> bool:
    return f"<title>{page.TITLE}</title>".encode() in data[:_HEAD]


def _made(args: argparse.Namespace) -> Report:
    kinds = Kinds()
    files = _by_name(files_of(args.names, kinds))
    if args.quick and not args.names:
        files = {name: file for name, file in files.items() if name.removesuffix("_ps") in _QUICK}
    sweep = () if args.sweep is None else sweep_rows(args.sweep)
    bugs = () if args.bugs is None else bug_rows(args.bugs)
    pairs = run_pairs(files, kinds, progress=progress.step)
    curves = []
    for model in (_MODELS[:1] if args.quick else _MODELS) if _CLEAN in files else ():
        progress.step(f"{_CLEAN} with the model {model}, and with a wrong weighting")
        curves.append(invisible(files[_CLEAN], model, kinds, others=_OTHERS[args.quick]))
    if args.sweep is None:
        sweep = _swept(_SEEDS[args.quick])
    figures = bench(kinds, quick=args.quick, progress=progress.step)
    progress.step("")
    content = Report(
        version=simulator_version(),
        quick=args.quick,
        pairs=pairs,
        invisible=tuple(curves),
        sweep=sweep,
        bugs=bugs,
        bench=figures,
        findings=all_findings(),
    )
    return report.normal(content)


def _by_name(files: Sequence[File]) -> dict[str, File]:
    """Return files by their bare names, by which a report tells a schedule and its twin.

    Raises:
        InputError: If two have one name.
    """
    by_name: dict[str, File] = {}
    for file in files:
        if file.name in by_name:
            rule = f"has the bare name of {by_name[file.name].shown}; a report tells schedules by their names"
            raise InputError(file=file.shown, field="NAME", rule=rule)
        by_name[file.name] = file
    return by_name


def _swept(seeds: int) -> tuple[TrainingRow, ...]:
    """Run the first seeds of the sweep under both strategies and both data policies."""
    jobs = Jobs("training")
    rows = []
    for seed in range(seeds):
        progress.step(f"seed {seed} of {seeds}")
        rows += [jobs.row(seed, case, twice=seed % TWICE_EVERY == 0) for case in jobs.cases]
    return tuple(msgspec.convert(rows, list[TrainingRow]))


# --- the other parts -------------------------------------------------------------------------------------------------


def _bench(args: argparse.Namespace) -> int:
    """Print assumed and simulated step times."""
    require_numpy()
    result = bench(Kinds(), quick=args.quick, progress=progress.step)
    progress.step("")
    if args.json:
        formatting.print_json(formatting.plain(result))
    else:
        print("\n".join(report.bench_table(result)))
    return PASSED


def _crosscheck(args: argparse.Namespace) -> int:
    """Run PyTorch's DDP in two processes, or read what it gave, and compare."""
    require_numpy()
    from simharness.systems.training.report import crosscheck  # noqa: PLC0415  # it computes with numpy

    if args.source:
        refuse_with(args, "--from", "out")
        recorded = read_json(args.source, crosscheck.TorchRecording)
    else:
        target = None if args.out is None else Path(args.out)
        if target is not None:
            check_output_file(target, _is(crosscheck.TorchRecording), by="training crosscheck", field="--out")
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
    """Return the findings, those first that would have given a confident but wrong result."""
    findings = [msgspec.toml.decode(path.read_bytes(), type=Finding) for path in sorted(FINDINGS.glob("*.toml"))]
    return tuple(sorted(findings, key=lambda finding: not finding.confidently_wrong))
