"""`simharness run`: load, run, write the bundle, judge."""

import argparse
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any, Final

from simharness.bundle.files import structured_io, write_file
from simharness.bundle.manifest import check_bundle_output
from simharness.bundle.reader import Bundle
from simharness.cli import arguments, formatting, progress
from simharness.cli.default_paths import PICTURE_MARK, default_name, flat_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.cli.stdio import print_error
from simharness.cli.waiting_messages import LinkWaits
from simharness.engine.engine import Engine
from simharness.model import canonical_json
from simharness.model.assertions import Verdict
from simharness.model.disk import interrupted_call_note
from simharness.model.errors import EngineAbort, InputError, Problem, ScenarioError, UsageError
from simharness.model.execution import BUDGET_RULES, MAX_MESSAGES, RUNAWAY, Limits, Termination
from simharness.model.program_events import PROGRAM_KIND, PROGRAM_WAITING, program_output
from simharness.model.records import ENGINE_EVENTS
from simharness.model.scenario import Scenario
from simharness.model.units import NS_PER_MS, NS_PER_S
from simharness.overrides import Overrides, bugs_switched_on
from simharness.registry import Kinds
from simharness.run import Result, run_to_bundle
from simharness.scenario.error_text import printable
from simharness.scenario.loader import Loaded, Source, load, loads

if TYPE_CHECKING:
    from simharness.programs.host import Breakpoint

_RUNS: Final = Path(".simharness", "runs")
_PROGRAMS: Final = Path(".simharness", "programs")
_MAX_DISPATCHES: Final = 10_000
"""The longest run whose page `run` writes by itself. A page takes three times as long as its run: here about half a second."""
_MAX_NOTES: Final = 3
_WORST_FIRST: Final = (ABORTED, FAILED, INCONCLUSIVE, PASSED)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument(
        "files", nargs="*", metavar="FILE", help="scenario file; with --program: an argument of the program"
    )
    parser.add_argument(
        "--program", metavar="MODULE:FUNCTION", help="instead of a file: run this Python program on each peer"
    )
    parser.add_argument("--peers", type=arguments.small_count, metavar="N", help="with --program: how many peers (3)")
    parser.add_argument(
        "--seconds", type=arguments.small_count, metavar="N", help="with --program: virtual seconds (60)"
    )
    parser.add_argument(
        "--output", action="store_true", help="show what programs print and log; --program does so anyway"
    )
    parser.add_argument("--debug", metavar="PEER", help="open a debugger in the program of this peer")
    parser.add_argument(
        "--at",
        type=arguments.small_count,
        metavar="SECONDS",
        help="with --debug: at this virtual time (0)",
    )
    parser.add_argument(
        "--out", metavar="DIR", help="bundle directory (several files: one directory below it for each)"
    )
    parser.add_argument("--seed", type=arguments.unsigned, help="use this seed instead of the file's")
    parser.add_argument(
        "--max-dispatches",
        type=arguments.count,
        default=RUNAWAY.dispatches,
        metavar="N",
        help=f"abort after N dispatches ({RUNAWAY.dispatches})",
    )
    parser.add_argument(
        "--max-pending",
        type=arguments.count,
        default=RUNAWAY.pending,
        metavar="N",
        help=f"abort with more than N queued entries ({RUNAWAY.pending})",
    )
    parser.add_argument(
        "--messages",
        type=arguments.unsigned,
        default=MAX_MESSAGES,
        metavar="N",
        help=f"write the messages into the bundle if there are at most N ({MAX_MESSAGES}); 0 for never",
    )
    parser.add_argument("--keep-partial", action="store_true", help="keep the bundle of a run that was aborted")
    parser.add_argument(
        "--page",
        action=argparse.BooleanOptionalAction,
        help=f"after a failure, write its page, or only name the command for it (write it up to {_MAX_DISPATCHES} dispatches)",
    )
    arguments.add_overrides(parser)


def run(args: argparse.Namespace) -> int:
    """Run every file. If one of them is refused, nothing is run and nothing is written."""
    kinds = Kinds()
    program = _program_file(args)
    loaded = _load_all(args, program, kinds)
    breakpoint = _set_breakpoint(args, loaded)  # noqa: A001  # the word for it
    places = _places(args, loaded)
    codes, reports = [], []
    for file, scenario, place in zip(args.files, loaded, places, strict=True):
        code, report = _run_one(args, printable(file), scenario, place, kinds)
        codes.append(code)
        reports.append(report)
    for file, text in program.items():  # only now: a refused program leaves nothing behind
        write_file(file, text.encode())
    if args.json:
        formatting.print_json({"runs": reports})
    elif breakpoint is not None and not breakpoint.reached:
        print(f"note         no debugger opened: the program of {args.debug} did nothing after {args.at or 0} s")
    return next(code for code in _WORST_FIRST if code in codes)


def _program_file(args: argparse.Namespace) -> dict[Path, str]:
    """Return the scenario file for the program of `--program`, and its text; nothing without this option."""
    if args.program is None:
        if args.peers is not None or args.seconds is not None:
            raise UsageError(
                "--seconds" if args.peers is None else "--peers", "needs --program; a scenario file sets it itself"
            )
        if not args.files:
            raise UsageError("FILE", "name a scenario file, or use --program MODULE:FUNCTION")
        return {}
    from simharness.programs.new_scenario import scenario_text  # noqa: PLC0415  # few runs have programs

    name = flat_name((f"{args.program.replace(':', '-')}.toml",))
    path = _PROGRAMS / f"{name}.toml"
    text = scenario_text(args.program, args.files, peers=args.peers or 3, seconds=args.seconds or 60)
    if any("\ud800" <= char <= "\udfff" for char in text):
        raise UsageError("--program", "the arguments of a program must be UTF-8")
    args.files, args.output = [str(path)], True
    return {path: text}


def _set_breakpoint(args: argparse.Namespace, loaded: list[Loaded]) -> "Breakpoint | None":
    """Set a breakpoint, so that a debugger opens in the program of one peer."""
    if args.debug is None:
        if args.at is not None:
            raise UsageError("--at", "needs --debug")
        return None
    from simharness.programs.host import Breakpoint  # noqa: PLC0415  # slow to import, and few runs have programs
    from simharness.programs.kind import KIND  # noqa: PLC0415

    programs = [peer.id for item in loaded for peer in item.scenario.peers if peer.kind == KIND.kind_tag]
    if args.debug not in programs:
        known = ", ".join(programs) or "there is none"
        raise UsageError("--debug", f"must name a peer that runs a program: {known}")
    KIND.breakpoints[args.debug] = chosen = Breakpoint((args.at or 0) * NS_PER_S)
    return chosen


def _load_all(args: argparse.Namespace, program: Mapping[Path, str], kinds: Kinds) -> list[Loaded]:
    """Load every file; report the mistakes of all files together."""
    options = Overrides.parse(args.bug, args.option)
    if program:
        ((path, text),) = program.items()
        scenario = loads(text, kinds, name="(command line)", seed=args.seed, reconfigure=options.reconfigure)
        options.refuse_if_unused([scenario])
        return [Loaded(scenario, (Source(path.name, text.encode()),))]
    loaded: list[Loaded] = []
    problems: list[Problem] = []
    for file in args.files:
        try:
            loaded.append(load(file, kinds, seed=args.seed, reconfigure=options.reconfigure))
        except ScenarioError as error:
            problems += error.problems
    if problems:
        raise ScenarioError(problems)
    options.refuse_if_unused([item.scenario for item in loaded])
    return loaded


def _places(args: argparse.Namespace, loaded: list[Loaded]) -> list[Path]:
    """Return the path of each bundle: `--out` for a single file, else a directory named after the path of the scenario file.

    Raises:
        InputError: If two bundles would have the same path, or the path holds something other than a bundle.
    """
    if args.out is not None and len(loaded) == 1:
        places = [Path(args.out)]
    else:
        root = _RUNS if args.out is None else Path(args.out)
        if args.out is None:
            names = [default_name(file) for file in args.files]
        else:
            names = [flat_name(PurePosixPath(item.scenario_path).parts) for item in loaded]
        for index, name in enumerate(names):
            if name in names[:index]:
                earlier = printable(args.files[names.index(name)])
                rule = f"this file and {earlier} would share the bundle directory {name}"
                raise InputError(file=printable(args.files[index]), field="(arguments)", rule=rule)
        places = [root.joinpath(name) for name in names]
    for place in places:
        check_bundle_output(place)
    return places


class _Drive:
    """Runs an engine to its end, and keeps the number of its dispatches."""

    dispatches = 0

    def __call__(self, engine: Engine, end_ns: int) -> Termination:
        """Run the engine."""
        try:
            return progress.finish(engine, end_ns)
        finally:
            self.dispatches = engine.dispatches


def _run_one(
    args: argparse.Namespace, file: str, loaded: Loaded, place: Path, kinds: Kinds
) -> tuple[int, dict[str, Any]]:
    """Run one scenario; after an abort, the other files still run."""
    scenario = loaded.scenario
    bugs = bugs_switched_on(scenario)
    report: dict[str, Any] = {"file": file, "seed": scenario.seed, "bugs": bugs}
    if not args.json:
        formatting.print_bugs(bugs)
        print(f"scenario     {file}  seed {scenario.seed}  {formatting.seconds(scenario.duration_ns)} virtual")
    quotes: dict[str, str] = {}
    waits = None if args.json else LinkWaits(scenario)

    drive = _Drive()

    def inspect(bundle: Bundle, verdicts: Sequence[Verdict]) -> None:
        quotes.update(formatting.quotes(verdicts, bundle))
        if args.output and not args.json:
            _print_output(bundle)

    try:
        result = run_to_bundle(
            loaded,
            place,
            kinds,
            drive=drive,
            inspect=inspect,
            keep_partial=args.keep_partial,
            observer=waits,
            limits=Limits(args.max_dispatches, args.max_pending),
            max_messages=args.messages,
        )
    except EngineAbort as abort:
        print_error(abort)
        kept = printable(str(place)) if args.keep_partial else None
        if kept is not None and not args.json:
            print(f"bundle       {kept} (partial)")
        if abort.rule not in BUDGET_RULES:
            _show_page(args, place, ("run", file), drive.dispatches, scenario, kinds)
        return ABORTED, report | {"bundle": kept, "error": formatting.plain_abort(abort)}
    _remove_old_page(Path(f"{result.bundle}.html"))
    if waits is not None:
        _print_result(result, quotes, waits.note)
        if any(verdict.outcome == "Fail" for verdict in result.verdicts):
            _show_page(args, place, ("replay", str(place)), drive.dispatches, scenario, kinds)
    return formatting.exit_code(result.verdicts), report | {
        "bundle": printable(str(result.bundle)),
        "digest": result.digest,
        "termination": formatting.plain(result.termination),
        "verdicts": [verdict.as_json() for verdict in result.verdicts],
    }


def _remove_old_page(page: Path) -> None:
    """Remove the page of an earlier run that had the same bundle path."""
    with structured_io(page), suppress(FileNotFoundError):  # another run may remove it at the same time
        if page.is_file() and PICTURE_MARK in page.read_bytes():
            page.unlink()


def _show_page(
    args: argparse.Namespace,
    bundle: Path,
    again: tuple[str, str],
    dispatches: int,
    scenario: Scenario,
    kinds: Kinds,
) -> None:
    """Write the page of a failed run, which takes two more runs, and print its path.

    After a long run without `--page`, print the command for it. `again` is the command that repeats the run, and its file.
    """
    if args.json or args.debug is not None:
        return
    if not (dispatches <= _MAX_DISPATCHES if args.page is None else args.page):
        print(f"view         {shlex.join(('simharness', 'view', printable(again[1])))}")
        return
    from simharness.cli.view_files import write_failure_page  # noqa: PLC0415  # slow to import, and needed only here
    from simharness.view.run_story import record_run  # noqa: PLC0415

    seed = () if again[0] == "replay" or args.seed is None else ("--seed", str(args.seed))
    replay = shlex.join(("simharness", *again, *seed))
    page = write_failure_page(Path(f"{bundle}.html"), lambda: record_run(scenario, kinds, replay)[0], kinds)
    print(f"view         {page}")


def _print_result(result: Result, quotes: Mapping[str, str], note: str | None) -> None:
    for text in (*([] if note is None else [note]), *result.not_applied[:_MAX_NOTES]):
        print(f"note         {text}")
    if more := result.not_applied[_MAX_NOTES:]:
        print(f"note         and {len(more)} more that were not applied")
    if result.interrupted_calls and any(verdict.outcome == "Fail" for verdict in result.verdicts):
        print(f"note         {interrupted_call_note(*result.interrupted_calls[0])}")
    if result.termination.reason == "early":
        print(f"ended early  {formatting.seconds(result.termination.at_ns)}: every assertion had its final verdict")
    formatting.print_verdicts(result.verdicts, quotes)
    print(f"bundle       {printable(str(result.bundle))}")
    print(f"digest       {result.digest}", flush=True)  # the page of a failure takes longer than the run


def _print_output(bundle: Bundle) -> None:
    """Print the faults, and what programs printed, logged and recorded. Each line has its virtual time and peer."""
    for line in bundle.events():
        if line.kind_tag == "mutation":
            fault = {name: value for name, value in line.event["mutation"].items() if name != "at_ns"}
            output: str | None = canonical_json.readable(fault)
        elif line.kind_tag == PROGRAM_KIND and line.event["kind"] not in {*ENGINE_EVENTS, PROGRAM_WAITING}:
            output = program_output(line.event)
        else:
            continue
        seconds, rest_ns = divmod(line.virtual_time_ns, NS_PER_S)
        for text in (canonical_json.compact(line.event).decode() if output is None else output).split("\n"):
            print(f"{seconds:6}.{rest_ns // NS_PER_MS:03} {line.host_id or '(fault)'}  {text}")
