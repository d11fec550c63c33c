"""`simharness run`: load, run, write the bundle, judge."""

import argparse
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final

from simharness.cli import arguments, formatting, progress
from simharness.cli.default_paths import PICTURE_MARK, default_name, flat_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.cli.stdio import print_error
from simharness.search.program_report import is_cut_off
from simharness.simulator.bundle.files import structured_io, write_file
from simharness.simulator.bundle.manifest import check_bundle_output
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.disk.interface import interrupted_call_note
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import BUDGET_RULES, DEFAULT_LIMITS, MAX_MESSAGES, Limits, Termination
from simharness.simulator.engine.records import CALL_INTERRUPTED, ENGINE_EVENTS
from simharness.simulator.plugins.overrides import Overrides, bugs_switched_on, option_warnings
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.process_formats.interactions import INTERACTION
from simharness.simulator.process_formats.program_events import (
    PROCESS_KINDS,
    PROGRAM_KIND,
    PROGRAM_WAITING,
    program_output,
)
from simharness.simulator.run import BundleResult, run_to_bundle
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.links import Delay
from simharness.simulator.scenario.scenario import Scenario, trial_of
from simharness.simulator.scenario.topology import DirectRoute, Topology
from simharness.simulator.scenario_files.loader import Loaded, Source, load, loads
from simharness.support import canonical_json
from simharness.support.errors import EngineAbort, InputError, OperationalError, Problem, ScenarioError, UsageError
from simharness.support.interrupts import is_quit
from simharness.support.run_context.debugging import DebuggerQuit, Debugging, LineStop, NoTerminal, debugging
from simharness.support.run_context.progress import listening
from simharness.support.run_context.recording import Recording, from_recording, using_recording
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_MS, NS_PER_S

_RUNS: Final = Path(".simharness", "runs")
_PROGRAMS: Final = Path(".simharness", "programs")
_MAX_PAGE_DISPATCHES: Final = 10_000
"""The longest run whose page `run` writes by itself. A page takes three times as long as its run: here about half a second."""
_TRIAL_ROWS: Final = 26
_MAX_NOTES: Final = 3
_WORST_FIRST: Final = (ABORTED, FAILED, INCONCLUSIVE, PASSED)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument(
        "files", nargs="*", metavar="FILE", help="scenario file; after --, an executable or the arguments of --program"
    )
    parser.add_argument(
        "--program", metavar="MODULE:FUNCTION", help="run this Python program on each peer instead of a file"
    )
    parser.add_argument(
        "--peers", type=arguments.small_count, metavar="N", help="without a file: number of peers (default: 3)"
    )
    parser.add_argument(
        "--seconds",
        type=arguments.small_count,
        metavar="N",
        help="without a file: duration in virtual seconds (default: 60)",
    )
    parser.add_argument(
        "--output", action="store_true", help="show what programs print and log (always on without a file)"
    )
    parser.add_argument("--debug", metavar="PEER", help="open pdb in this peer's Python code")
    parser.add_argument(
        "--at",
        type=arguments.small_count,
        metavar="SECONDS",
        help="virtual time at which --debug stops (default: the start)",
    )
    parser.add_argument(
        "--trace-calls", metavar="PEER", help="print the system calls of this peer's executable to stderr"
    )
    parser.add_argument(
        "--out", metavar="DIR", help="bundle directory, or parent of several (default: in .simharness/runs)"
    )
    parser.add_argument("--seed", type=arguments.unsigned, metavar="N", help="override the scenario seed")
    parser.add_argument(
        "--max-dispatches",
        type=arguments.count,
        default=DEFAULT_LIMITS.dispatches,
        metavar="N",
        help="abort after N dispatched events (default: %(default)s)",
    )
    parser.add_argument(
        "--max-pending",
        type=arguments.count,
        default=DEFAULT_LIMITS.pending,
        metavar="N",
        help="abort if more than N events are queued (default: %(default)s)",
    )
    parser.add_argument(
        "--messages",
        type=arguments.unsigned,
        default=MAX_MESSAGES,
        metavar="N",
        help="save the messages if there are at most N (default: %(default)s)",
    )
    parser.add_argument("--keep-partial", action="store_true", help="keep the bundle of an aborted or interrupted run")
    parser.add_argument(
        "--page",
        action=argparse.BooleanOptionalAction,
        help="write an HTML page of a failure (default: for short runs)",
    )
    arguments.add_overrides(parser)


@watching_sources()
def run(args: argparse.Namespace) -> int:
    """Run every file. If one of them is refused, nothing is run and nothing is written."""
    kinds = Kinds()
    program = _program_file(args)
    loaded = _load_all(args, program, kinds)
    setting = Debugging(at_breakpoints=True, line=_line_stop(args, loaded))
    _set_call_trace(args, loaded)
    paths = _bundle_paths(args, loaded)
    codes, reports = [], []
    for file, scenario, path in zip(args.files, loaded, paths, strict=True):
        try:
            with listening(progress.step_of_run), debugging(setting):
                code, report = _run_one(args, printable(file), scenario, path, kinds)
        except NoTerminal as error:
            raise OperationalError(str(error)) from None
        except Exception as error:
            if is_quit(error):
                raise DebuggerQuit from None
            raise
        codes.append(code)
        reports.append(report)
    for file, text in program.items():  # only now: a refused program leaves nothing behind
        write_file(file, text.encode())
    if args.json:
        formatting.print_json({"runs": reports})
    elif setting.line is not None:
        print(f"note         no debugger opened: the program of {args.debug} did nothing after {args.at or 0} s")
    return next(code for code in _WORST_FIRST if code in codes)


def _program_file(args: argparse.Namespace) -> dict[Path, str]:
    """Return the scenario file for `--program` or for a command, and its text; nothing if files are named."""
    after_dashes = args.argv[args.argv.index("--") + 1 :] if "--" in args.argv else []
    # `run -- FILE` is also the way to name a file that starts with a dash.
    is_command = after_dashes and list(after_dashes) == args.files and not args.files[0].endswith(".toml")
    if args.program is None and not is_command:
        if args.peers is not None or args.seconds is not None:
            rule = "needs --program, or a command after --; a scenario file sets it itself"
            raise UsageError("--seconds" if args.peers is None else "--peers", rule)
        if not args.files:
            raise UsageError("FILE", "name a scenario file, use --program MODULE:FUNCTION, or put a command after --")
        return {}
    from simharness.cli.new_scenario import scenario_text  # noqa: PLC0415  # few runs have programs

    name = flat_name((f"{(args.program or Path(args.files[0]).name).replace(':', '-')}.toml",))
    path = _PROGRAMS / f"{name}.toml"
    text = scenario_text(args.program, args.files, peers=args.peers or 3, seconds=args.seconds or 60)
    if any("\ud800" <= char <= "\udfff" for char in text):
        raise UsageError("--program" if args.program else "--", "the arguments of a program must be UTF-8")
    args.files, args.output = [str(path)], True
    return {path: text}


def _line_stop(args: argparse.Namespace, loaded: list[Loaded]) -> LineStop | None:
    """Return where `--debug` opens a debugger."""
    if args.debug is None:
        if args.at is not None:
            raise UsageError("--at", "needs --debug")
        return None
    from simharness.processes.executable.kind import KIND  # noqa: PLC0415  # slow to import, and few runs have programs

    known = [
        peer.id
        for item in loaded
        for peer in item.scenario.peers
        if peer.kind == PROGRAM_KIND or (peer.kind == KIND.kind_tag and KIND.may_run_python(peer.kind_config))
    ]
    if args.debug not in known:
        rule = f"must name a peer that runs Python: {', '.join(known) or 'there is none'}"
        raise UsageError("--debug", f"{rule}. For another executable, use --trace-calls")
    return LineStop(args.debug, (args.at or 0) * NS_PER_S)


def _set_call_trace(args: argparse.Namespace, loaded: list[Loaded]) -> None:
    """Let the tracer write the system calls of one peer."""
    if args.trace_calls is None:
        return
    from simharness.processes.executable.kind import KIND  # noqa: PLC0415  # slow to import

    known = [peer.id for item in loaded for peer in item.scenario.peers if peer.kind == KIND.kind_tag]
    if args.trace_calls not in known:
        raise UsageError(
            "--trace-calls", f"must name a peer that runs an executable: {', '.join(known) or 'there is none'}"
        )
    KIND.traced = (args.trace_calls,)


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
        _check_requirements(file, is_quiet=args.json)
        try:
            loaded.append(load(file, kinds, seed=args.seed, reconfigure=options.reconfigure))
        except ScenarioError as error:
            problems += error.problems
    if problems:
        raise ScenarioError(problems)
    options.refuse_if_unused([item.scenario for item in loaded])
    return loaded


def _check_requirements(file: str, *, is_quiet: bool) -> None:
    """Refuse a file that requires a missing package. Another version only gets a note, so that one can try a fixed release."""
    try:
        text = Path(file).read_text("utf-8") if Path(file).is_file() else ""
    except (OSError, ValueError):  # the loader reports it
        return
    if "requires:" not in text:
        return
    from simharness.simulator.scenario_files.requirements import requirements_of, unmet_requirements  # noqa: PLC0415  # slow to import

    required = requirements_of(text, file=printable(file))
    if missing := unmet_requirements(required, any_version=True):
        raise InputError(file=printable(file), field="# requires:", rule=f"{missing}; install that with pip")
    if (other := unmet_requirements(required)) and not is_quiet:
        print(f"note         {printable(file)} {other}")


def _bundle_paths(args: argparse.Namespace, loaded: list[Loaded]) -> list[Path]:
    """Return the path of each bundle: `--out` for a single file, else a directory named after the path of the scenario file.

    Raises:
        InputError: If two bundles would have the same path, or the path holds something other than a bundle.
    """
    if args.out is not None and len(loaded) == 1:
        paths = [Path(args.out)]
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
        paths = [root.joinpath(name) for name in names]
    for path in paths:
        check_bundle_output(path)
    return paths


class _CountingDriver:
    """Runs an engine to its end, and keeps the number of its dispatches."""

    dispatches = 0

    def __call__(self, engine: Engine, end_ns: int) -> Termination:
        """Run the engine."""
        try:
            return progress.finish(engine, end_ns)
        finally:
            self.dispatches = engine.dispatches


def _run_one(
    args: argparse.Namespace, file: str, loaded: Loaded, path: Path, kinds: Kinds
) -> tuple[int, dict[str, Any]]:
    """Run one scenario; after an abort, the other files still run."""
    scenario = loaded.scenario
    bugs = bugs_switched_on(scenario)
    report: dict[str, Any] = {"file": file, "seed": scenario.seed, "bugs": bugs}
    warnings = option_warnings(scenario)
    report |= {"warnings": warnings} if warnings else {}
    if not args.json:
        formatting.print_bugs(bugs, warnings)
        duration = "at most " * (scenario.test is not None) + formatting.exact_seconds(scenario.duration_ns)
        print(f"scenario     {file}  seed {scenario.seed}  {duration} virtual")
    formatting.print_env_file_notes(scenario, is_json=args.json)
    quotes: dict[str, str] = {}
    ignored: list[str] = []
    waits = None if args.json else LinkWaits(scenario)

    drive, recording = _CountingDriver(), Recording()

    def inspect(bundle: Bundle, verdicts: Sequence[Verdict]) -> None:
        quotes.update(formatting.quotes(verdicts, bundle))
        if any(peer.kind in PROCESS_KINDS for peer in scenario.peers):
            ignored.extend(formatting.ignored(bundle))
            report["program_failures"] = formatting.program_failures(bundle) if args.json else []
        if args.output and not args.json:
            _print_output(bundle)

    try:
        with using_recording(recording):
            result = run_to_bundle(
                loaded,
                path,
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
        kept = printable(str(path)) if args.keep_partial else None
        if kept is not None and not args.json:
            print(f"bundle       {kept} (partial)")
        if abort.rule not in BUDGET_RULES:
            _show_page(args, path, ("run", file), drive.dispatches, scenario, kinds, recording=recording)
        return ABORTED, report | {"bundle": kept, "error": formatting.plain_abort(abort)}
    _remove_old_page(Path(f"{result.bundle}.html"))
    if waits is not None:
        formatting.print_list("ignored", ignored)
        _print_result(result, quotes, waits.note)
        if any(verdict.outcome == "Fail" for verdict in result.verdicts):
            _show_page(args, path, ("replay", str(path)), drive.dispatches, scenario, kinds, recording=recording)
    return formatting.exit_code(result.verdicts), report | {
        "bundle": printable(str(result.bundle)),
        "digest": result.bundle_digest,
        "termination": formatting.plain(result.termination),
        "verdicts": [verdict.as_json() for verdict in result.verdicts],
    }


def _remove_old_page(page: Path) -> None:
    """Remove the page of an earlier run that had the same bundle path."""
    with structured_io(page), suppress(FileNotFoundError):  # another run may remove it at the same time
        if page.is_file() and PICTURE_MARK in page.read_bytes():
            page.unlink()


@debugging(None)
def _show_page(
    args: argparse.Namespace,
    bundle: Path,
    rerun: tuple[str, str],
    dispatches: int,
    scenario: Scenario,
    kinds: Kinds,
    *,
    recording: Recording,
) -> None:
    """Write the page of a failed run, for which the engine runs again, and print its path. For programs, print what led to it too.

    After a long run without `--page`, print the command for it. `rerun` is the command that repeats the run, and its file.
    """
    if args.json or args.debug is not None:
        return
    is_trial = trial_of(scenario) is not None  # its report needs the run of the page
    if not (is_trial or dispatches <= _MAX_PAGE_DISPATCHES if args.page is None else args.page):
        print(f"view         {shlex.join(('simharness', 'view', printable(rerun[1])))}")
        return
    from simharness.cli.view_files import write_failure_page  # noqa: PLC0415  # slow to import, and needed only here
    from simharness.report.html.run_page import history_of  # noqa: PLC0415  # as above
    from simharness.report.story.failure_history import fault_lines, history_lines  # noqa: PLC0415  # as above
    from simharness.report.story.run_report import RunReport, record_run  # noqa: PLC0415  # as above

    seed = () if rerun[0] == "replay" or args.seed is None else ("--seed", str(args.seed))
    replay = shlex.join(("simharness", *rerun, *seed))

    def record() -> RunReport:
        run_report, _ = from_recording(recording, lambda: record_run(scenario, kinds, replay))
        if any(peer.kind in PROCESS_KINDS for peer in scenario.peers):
            history = history_of(run_report, kinds)
            if history.trial:
                print("\n  ".join(["what the trial did:", *history.trial.lines(_TRIAL_ROWS)]))
            else:
                formatting.print_list("faults", fault_lines(history))
                formatting.print_list("led to it", history_lines(history))
        return run_report

    page = write_failure_page(Path(f"{bundle}.html"), record, kinds)
    print(f"view         {page}")


def _print_result(result: BundleResult, quotes: Mapping[str, str], note: str | None) -> None:
    for text in (*([] if note is None else [note]), *result.not_applied[:_MAX_NOTES]):
        print(f"note         {text}")
    if more := result.not_applied[_MAX_NOTES:]:
        print(f"note         and {len(more)} more that were not applied")
    if result.interrupted_calls and any(verdict.outcome == "Fail" for verdict in result.verdicts):
        print(f"note         {interrupted_call_note(*result.interrupted_calls[0])}")
    if result.termination.reason == "early":
        print(
            f"ended early  {formatting.exact_seconds(result.termination.at_ns)}: every assertion had its final verdict"
        )
    formatting.print_verdicts(result.verdicts, quotes)
    print(f"bundle       {printable(str(result.bundle))}")
    print(f"digest       {result.bundle_digest}", flush=True)  # the page of a failure takes longer than the run


_DISK_FAULTS: Final = {"power_lost": "disk_crash", "full": "disk_full", "sync_failed": "disk_sync_failure"}
"""The fault behind each reason of the event `DiskFault`."""


def _print_output(bundle: Bundle) -> None:
    """Print the faults, and what programs printed, logged and recorded. Each line has its virtual time and peer."""
    cause = ""
    for line in bundle.events():
        if line.event["kind"] == CALL_INTERRUPTED:  # the kill is the next mutation
            cause = " (by the disk fault)"
            continue
        if line.kind_tag == "mutation":
            fault = {name: value for name, value in line.event["mutation"].items() if name != "at_ns"}
            output: str | None = canonical_json.readable(fault) + cause
            cause = ""
        elif line.event["kind"] == "DiskFault":
            output = f"({_DISK_FAULTS[line.event['reason']]} hits a call: {line.event['change']})"
        elif line.event["kind"] == INTERACTION or is_cut_off(line.event):
            continue
        elif line.kind_tag in PROCESS_KINDS and line.event["kind"] not in {*ENGINE_EVENTS, PROGRAM_WAITING}:
            output = program_output(line.event)
        else:
            continue
        seconds, rest_ns = divmod(line.virtual_time_ns, NS_PER_S)
        for text in (canonical_json.compact(line.event).decode() if output is None else output).split("\n"):
            print(f"{seconds:6}.{rest_ns // NS_PER_MS:03} {line.host_id or '(fault)'}  {text}")


_MIN_WAITS: Final = 10
"""The note needs more than this many waiting messages in a row, and a wait of more than this many times the latency."""


class LinkWaits:
    """A `DeliveryObserver` that keeps the first long wait for a link with the occupancy `arrival`."""

    def __init__(self, scenario: Scenario) -> None:
        self._topology = Topology(scenario)
        self._waiting: dict[tuple[str, str], int] = {}
        self.note: str | None = None
        """A note for the user, or None."""

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:  # noqa: ARG002  # the protocol's
        """Count the messages of a pair that had to wait one after the other."""
        if self.note is not None:
            return
        pair = source, target
        if not delay.occupancy_wait:
            self._waiting.pop(pair, None)
            return
        count = self._waiting[pair] = self._waiting.get(pair, 0) + 1
        # A slow link delays messages under either occupancy, and so does one late message.
        slow = delay.serialisation >= delay.base_latency
        if (
            count > _MIN_WAITS
            and delay.occupancy_wait > _MIN_WAITS * delay.base_latency
            and not slow
            and self._is_arrival(*pair)
        ):
            self.note = (
                f"a message from {source} to {target} waited {delay.occupancy_wait // NS_PER_MS} ms until the ones before it "
                'had arrived. Real links do not wait: set occupancy = "wire" in [default_link]'
            )

    def _is_arrival(self, source: str, target: str) -> bool:
        route = self._topology.route(source, target)
        if route is None:
            return False
        legs = (route.policy,) if isinstance(route, DirectRoute) else (route.inbound, route.outbound)
        return any(leg.occupancy == "arrival" for leg in legs)

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """A copy is a delivery like any other."""

    def held(self, host_id: str, at_ns: int) -> None:
        """Pauses of hosts are not a delay of a link."""

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Clocks of hosts do not matter to a link."""
