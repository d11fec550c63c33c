"""`simharness run`: simulate scenario files and print their verdicts.

Each run is saved as a bundle: a directory with the scenario, its event log and its verdicts. All
files, options and output paths are validated before the first run. After a failure, the scenario
may run a second time to draw an HTML page.

Given `--program`, or a command after `--`, the command generates a scenario in which every peer
(simulated machine) runs that code.
"""

import argparse
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final, NamedTuple

from simharness.cli import arguments, formatting, progress, verdict_output
from simharness.cli.default_paths import PICTURE_MARK, default_name, flat_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.cli.link_waits import LinkWaits
from simharness.cli.stdio import print_error
from simharness.processes.report.program_report import is_cut_off
from simharness.processes.shared.interactions import INTERACTION
from simharness.processes.shared.program_events import (
    PROCESS_KINDS,
    PROGRAM_KIND,
    PROGRAM_WAITING,
    program_output,
)
from simharness.services.shared.service_table import trial_of
from simharness.simulator.bundle.files import structured_io, write_file
from simharness.simulator.bundle.manifest import check_bundle_output
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.disk.interface import interrupted_call_note
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import BUDGET_RULES, DEFAULT_LIMITS, MAX_MESSAGES, Limits, Termination
from simharness.simulator.engine.records import CALL_INTERRUPTED, ENGINE_EVENTS
from simharness.simulator.plugins.overrides import Overrides, bugs_switched_on, option_warnings
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import BundleResult, run_to_bundle
from simharness.simulator.scenario.assertions import Verdict, worst_outcome
from simharness.simulator.scenario_files.loader import Loaded, Source, load, loads
from simharness.support import canonical_json
from simharness.support.errors import EngineAbort, InputError, OperationalError, Problem, ScenarioError, UsageError
from simharness.support.interrupts import is_quit, notes_of
from simharness.support.run_context.debugging import DebuggerQuit, Debugging, LineStop, NoTerminal, debugging
from simharness.support.run_context.progress import listening
from simharness.support.run_context.recording import Recording, from_recording, using_recording
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_MS, NS_PER_S

_RUNS_DIR: Final = Path(".simharness", "runs")
_PROGRAMS_DIR: Final = Path(".simharness", "programs")
_MAX_PAGE_DISPATCHES: Final = 10_000
"""The longest run that gets a page by default. A page takes three times as long as its run, which
is about half a second at this limit."""
_TRIAL_ROWS: Final = 26
_MAX_NOTES: Final = 3
_WORST_FIRST: Final = (ABORTED, FAILED, INCONCLUSIVE, PASSED)
_DEFAULT_PEERS: Final = 3
_DEFAULT_SECONDS: Final = 60
_DISK_FAULTS: Final = {"power_lost": "disk_crash", "full": "disk_full", "sync_failed": "disk_sync_failure"}
"""The fault behind each reason of the event `DiskFault`."""


class _GeneratedScenario(NamedTuple):
    """The scenario file for `--program` or a command, before it is written."""

    path: Path
    text: str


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
    """Run every scenario, and return the worst exit code."""
    kinds = Kinds()
    generated = None
    if args.program is not None or _has_command(args):
        generated = _generate_scenario(args)
        # From here on, act as if the user had named the generated file and given `--output`.
        args.files = [str(generated.path)]
        args.output = True
        loaded = [_load_generated(args, generated, kinds)]
    else:
        _check_file_arguments(args)
        loaded = _load_files(args, kinds)
    debug_state = Debugging(at_breakpoints=True, line=_debugger_stop(args, loaded))
    _set_call_trace(args, loaded)
    paths = _bundle_paths(args, loaded)

    codes = []
    reports = []
    for file, scenario, path in zip(args.files, loaded, paths, strict=True):
        file_run = _FileRun(args, printable(file), scenario, path, kinds)
        try:
            with listening(progress.step_of_run), debugging(debug_state):
                codes.append(file_run.run())
        except NoTerminal as error:
            raise OperationalError(str(error)) from None
        except Exception as error:
            if is_quit(error):
                raise DebuggerQuit from None
            raise
        reports.append(file_run.json_report)

    if generated is not None:  # written last, so that a rejected program leaves no file behind
        write_file(generated.path, generated.text.encode())
    if args.json:
        formatting.print_json({"runs": reports})
    elif debug_state.line is not None:  # reset to None when the debugger opens
        print(f"note         no debugger opened: the program of {args.debug} did nothing after {args.at or 0} s")
    return min(codes, key=_WORST_FIRST.index)


# Preparing the runs


def _has_command(args: argparse.Namespace) -> bool:
    """Return whether the positional arguments are an executable's command line, not scenario files."""
    if "--" not in args.argv or not args.files:
        return False
    after_dashes = args.argv[args.argv.index("--") + 1 :]
    # `run -- FILE` is also the way to name a file that starts with a dash.
    return list(after_dashes) == args.files and not args.files[0].endswith(".toml")


def _check_file_arguments(args: argparse.Namespace) -> None:
    if args.peers is not None or args.seconds is not None:
        rule = "needs --program, or a command after --; a scenario file sets it itself"
        raise UsageError("--seconds" if args.peers is None else "--peers", rule)
    if not args.files:
        raise UsageError("FILE", "name a scenario file, use --program MODULE:FUNCTION, or put a command after --")


def _generate_scenario(args: argparse.Namespace) -> _GeneratedScenario:
    from simharness.processes.commands.new_scenario import scenario_text  # noqa: PLC0415  # few runs have programs

    text = scenario_text(
        args.program, args.files, peers=args.peers or _DEFAULT_PEERS, seconds=args.seconds or _DEFAULT_SECONDS
    )
    # Python represents undecodable bytes in its arguments as lone surrogates.
    if any("\ud800" <= char <= "\udfff" for char in text):
        raise UsageError("--program" if args.program else "--", "the arguments of a program must be UTF-8")
    program = args.program or Path(args.files[0]).name
    stem = flat_name((f"{program.replace(':', '-')}.toml",))
    return _GeneratedScenario(_PROGRAMS_DIR / f"{stem}.toml", text)


def _debugger_stop(args: argparse.Namespace, loaded: list[Loaded]) -> LineStop | None:
    """Return where `--debug` opens a debugger."""
    if args.debug is None:
        if args.at is not None:
            raise UsageError("--at", "needs --debug")
        return None
    from simharness.processes.executable.kind import KIND  # noqa: PLC0415  # slow to import, and few runs have programs

    eligible_peers = []
    for item in loaded:
        for peer in item.scenario.peers:
            is_python_executable = peer.kind == KIND.kind_tag and KIND.may_run_python(peer.kind_config)
            if peer.kind == PROGRAM_KIND or is_python_executable:
                eligible_peers.append(peer.id)
    if args.debug not in eligible_peers:
        rule = f"must name a peer that runs Python: {', '.join(eligible_peers) or 'there is none'}"
        raise UsageError("--debug", f"{rule}. For another executable, use --trace-calls")
    return LineStop(args.debug, (args.at or 0) * NS_PER_S)


def _set_call_trace(args: argparse.Namespace, loaded: list[Loaded]) -> None:
    """Apply `--trace-calls`, which prints the system calls of one peer."""
    if args.trace_calls is None:
        return
    from simharness.processes.executable.kind import KIND  # noqa: PLC0415  # slow to import

    eligible_peers = [peer.id for item in loaded for peer in item.scenario.peers if peer.kind == KIND.kind_tag]
    if args.trace_calls not in eligible_peers:
        raise UsageError(
            "--trace-calls", f"must name a peer that runs an executable: {', '.join(eligible_peers) or 'there is none'}"
        )
    KIND.traced = (args.trace_calls,)


def _load_generated(args: argparse.Namespace, generated: _GeneratedScenario, kinds: Kinds) -> Loaded:
    overrides = Overrides.parse(args.bug, args.option)
    scenario = loads(generated.text, kinds, name="(command line)", seed=args.seed, reconfigure=overrides.reconfigure)
    overrides.refuse_if_unused([scenario])
    return Loaded(scenario, (Source(generated.path.name, generated.text.encode()),))


def _load_files(args: argparse.Namespace, kinds: Kinds) -> list[Loaded]:
    """Load every file; report the mistakes of all files together."""
    overrides = Overrides.parse(args.bug, args.option)
    loaded: list[Loaded] = []
    problems: list[Problem] = []
    for file in args.files:
        _check_requirements(file, is_quiet=args.json)
        try:
            loaded.append(load(file, kinds, seed=args.seed, reconfigure=overrides.reconfigure))
        except ScenarioError as error:
            problems += error.problems
    if problems:
        raise ScenarioError(problems)
    overrides.refuse_if_unused([item.scenario for item in loaded])
    return loaded


def _check_requirements(file: str, *, is_quiet: bool) -> None:
    """Reject a file whose `# requires:` line names a missing package.

    A different version only gets a note, so that users can try a release that fixes the bug.
    """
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
    version_mismatch = unmet_requirements(required)
    if version_mismatch and not is_quiet:
        print(f"note         {printable(file)} {version_mismatch}")


def _bundle_paths(args: argparse.Namespace, loaded: list[Loaded]) -> list[Path]:
    """Return the bundle directory of each scenario. With several files, `--out` is their parent.

    Raises:
        InputError: If two bundles would have the same path, or the path holds something other than a bundle.
    """
    if args.out is None:
        paths = [_RUNS_DIR / default_name(file) for file in args.files]
    elif len(loaded) == 1:
        paths = [Path(args.out)]
    else:
        paths = [Path(args.out, flat_name(PurePosixPath(item.scenario_path).parts)) for item in loaded]

    file_by_path: dict[Path, str] = {}
    for file, path in zip(args.files, paths, strict=True):
        if path in file_by_path:
            rule = f"this file and {printable(file_by_path[path])} would share the bundle directory {path.name}"
            raise InputError(file=printable(file), field="(arguments)", rule=rule)
        file_by_path[path] = file
    for path in paths:
        check_bundle_output(path)
    return paths


# Running one scenario


class _FileRun:
    """Runs one scenario and reports on it. Call `run` once, and then read `json_report`.

    `run_to_bundle` calls back twice: `_drive` runs the engine, and `_inspect` reads what the report
    needs from the finished bundle. An aborted run is not inspected.
    """

    def __init__(self, args: argparse.Namespace, file: str, loaded: Loaded, bundle_path: Path, kinds: Kinds) -> None:
        self._args = args
        self._display_name = file
        self._loaded = loaded
        self._scenario = loaded.scenario
        self._bundle_path = bundle_path
        self._kinds = kinds
        self._has_programs = any(peer.kind in PROCESS_KINDS for peer in loaded.scenario.peers)
        self._recording = Recording()
        """The replies of executables, from which the page is drawn without running them again."""
        self._dispatches = 0
        """The number of events that the engine dispatched. It predicts the cost of the page."""
        self._details = verdict_output.VerdictDetails()
        self._ignored_errors: list[str] = []
        self.json_report: dict[str, Any] = {"file": file, "seed": loaded.scenario.seed}

    def run(self) -> int:
        """Return the exit code. An abort is reported rather than raised, so that other files still run."""
        args = self._args
        self._report_start()
        link_waits = None if args.json else LinkWaits(self._scenario)
        try:
            with using_recording(self._recording):
                result = run_to_bundle(
                    self._loaded,
                    self._bundle_path,
                    self._kinds,
                    drive=self._drive,
                    inspect=self._inspect,
                    keep_partial=args.keep_partial,
                    observer=link_waits,
                    limits=Limits(args.max_dispatches, args.max_pending),
                    max_messages=args.messages,
                )
        except EngineAbort as abort:
            self._report_abort(abort)
            return ABORTED

        _remove_old_page(Path(f"{result.bundle}.html"))
        if not args.json:
            formatting.print_list("ignored", self._ignored_errors)
            if link_waits is not None and link_waits.note is not None:
                print(f"note         {link_waits.note}")
            _print_result(result, self._details)
            if worst_outcome(result.verdicts) == "Inconclusive":
                _print_next_step(self._loaded)
            if any(verdict.outcome == "Fail" for verdict in result.verdicts):
                bundle = str(self._bundle_path)
                self._show_page(["simharness", "view", printable(bundle)], ["simharness", "replay", bundle])
        self.json_report |= {
            "bundle": printable(str(result.bundle)),
            "digest": result.bundle_digest,
            "termination": formatting.plain(result.termination),
            "verdicts": [verdict.as_json() for verdict in result.verdicts],
        }
        return formatting.exit_code(result.verdicts)

    def _drive(self, engine: Engine, end_ns: int) -> Termination:
        try:
            return progress.finish(engine, end_ns)
        finally:
            self._dispatches = engine.dispatches

    def _inspect(self, bundle: Bundle, verdicts: Sequence[Verdict]) -> None:
        self._details = verdict_output.read_details(verdicts, bundle)
        if self._has_programs:
            self._ignored_errors = verdict_output.read_ignored_errors(bundle)
            if self._args.json:
                self.json_report["program_failures"] = verdict_output.read_program_failures(bundle)
        if self._args.output and not self._args.json:
            _print_output(bundle)

    def _report_start(self) -> None:
        scenario = self._scenario
        bugs = bugs_switched_on(scenario)
        warnings = option_warnings(scenario)
        self.json_report["bugs"] = bugs
        if warnings:
            self.json_report["warnings"] = warnings
        if not self._args.json:
            formatting.print_bugs(bugs, warnings)
            duration = formatting.exact_seconds(scenario.duration_ns)
            if scenario.test is not None:  # a service test ends when its function does
                duration = f"at most {duration}"
            print(f"scenario     {self._display_name}  seed {scenario.seed}  {duration} virtual")
        formatting.print_env_file_notes(scenario, is_json=self._args.json)

    def _report_abort(self, abort: EngineAbort) -> None:
        print_error("\n".join([str(abort), *notes_of(abort)]))
        partial_bundle = printable(str(self._bundle_path)) if self._args.keep_partial else None
        self.json_report |= {"bundle": partial_bundle, "error": formatting.plain_abort(abort)}
        if self._args.json:
            return
        if partial_bundle is not None:
            print(f"bundle       {partial_bundle} (partial)")
        if abort.rule not in BUDGET_RULES:
            # There is no complete bundle to replay, so the page refers to the scenario file.
            overrides = [] if self._args.seed is None else ["--seed", str(self._args.seed)]
            for bug in self._args.bug:
                overrides += ["--bug", bug]
            for option in self._args.option:
                overrides += ["--option", option]
            replay_command = ["simharness", "run", self._display_name, *overrides]
            # `simharness view` accepts no overrides.
            view_command = [*replay_command, "--page"] if overrides else ["simharness", "view", self._display_name]
            self._show_page(view_command, replay_command)

    def _show_page(self, view_command: Sequence[str], replay_command: Sequence[str]) -> None:
        """Write the failure's page and print its path, or else print the command that would write it."""
        if self._args.debug is not None:
            return
        if self._wants_page():
            print(f"view         {self._write_page(shlex.join(replay_command))}")
        else:
            print(f"view         {shlex.join(view_command)}")

    def _wants_page(self) -> bool:
        if self._args.page is not None:
            return bool(self._args.page)
        # A trial of a consistency check and a workload get their text reports from the run that draws the page.
        is_trial = trial_of(self._scenario) is not None
        is_workload = self._has_programs and bool(self._details.proofs)
        return is_trial or is_workload or self._dispatches <= _MAX_PAGE_DISPATCHES

    @debugging(None)  # do not stop at the same breakpoints again
    def _write_page(self, replay: str) -> str:
        """Rerun the scenario to draw its page. For programs and failed histories, also print what led to the failure."""
        from simharness.cli.view_files import write_failure_page  # noqa: PLC0415  # slow to import
        from simharness.report.html.run_page import history_of  # noqa: PLC0415  # as above
        from simharness.report.story.failure_history import cluster_lines, fault_lines, history_lines  # noqa: PLC0415  # as above
        from simharness.report.story.run_report import RunReport, record_run  # noqa: PLC0415  # as above

        def rerun() -> RunReport:
            run_report, _ = from_recording(self._recording, lambda: record_run(self._scenario, self._kinds, replay))
            if not (self._has_programs or self._details.proofs):
                return run_report
            history = history_of(run_report, self._kinds)
            if history.trial:
                print("\n".join(history.trial.lines(_TRIAL_ROWS)))
            else:
                formatting.print_list("context", cluster_lines(history))
                if not history.sections:
                    formatting.print_list("faults", fault_lines(history))
                formatting.print_list("led to it", history_lines(history))
            return run_report

        return write_failure_page(Path(f"{self._bundle_path}.html"), rerun, self._kinds)


def _remove_old_page(page: Path) -> None:
    """Remove the page of an earlier run that had the same bundle path."""
    with structured_io(page), suppress(FileNotFoundError):  # another run may remove it at the same time
        if page.is_file() and PICTURE_MARK in page.read_bytes():
            page.unlink()


def _print_next_step(loaded: Loaded) -> None:
    """Say how to check a fix if the replay of a saved failure is Inconclusive. A shrunk run often ends too early for that."""
    from simharness.search.scenario_header import UNDECIDED_REPLAY, is_saved_failure  # noqa: PLC0415  # slow to import

    if is_saved_failure(loaded.sources[0].content.decode()):
        print(f"note         {UNDECIDED_REPLAY}")


def _print_result(result: BundleResult, details: verdict_output.VerdictDetails) -> None:
    for text in result.not_applied[:_MAX_NOTES]:
        print(f"note         {text}")
    if more := result.not_applied[_MAX_NOTES:]:
        print(f"note         and {len(more)} more that were not applied")
    if result.interrupted_calls and any(verdict.outcome == "Fail" for verdict in result.verdicts):
        print(f"note         {interrupted_call_note(*result.interrupted_calls[0])}")
    if result.termination.reason == "early":
        print(
            f"ended early  {formatting.exact_seconds(result.termination.at_ns)}: every assertion had its final verdict"
        )
    verdict_output.print_verdicts(result.verdicts, details)
    print(f"bundle       {printable(str(result.bundle))}")
    print(f"digest       {result.bundle_digest}", flush=True)  # the page of a failure takes longer than the run


def _print_output(bundle: Bundle) -> None:
    """Print the faults, and what programs printed, logged and recorded. Each line has its virtual time."""
    # A disk fault that interrupts a call also kills its peer. That kill is the next mutation (an
    # injected change) in the log, and is labelled with its cause.
    cause = ""
    for line in bundle.events():
        if line.event["kind"] == CALL_INTERRUPTED:
            cause = " (by the disk fault)"
            continue
        if line.kind_tag == "mutation":
            fault = {name: value for name, value in line.event["mutation"].items() if name != "at_ns"}
            output: str | None = canonical_json.readable(fault) + cause
            cause = ""
        elif line.event["kind"] == "DiskFault":
            output = f"({_DISK_FAULTS[line.event['reason']]} hits a call: {line.event['change']})"
        elif line.event["kind"] == FILE_CORRUPTED:
            output = program_output(line.event)
        elif line.event["kind"] == INTERACTION or is_cut_off(line.event):
            continue
        elif line.kind_tag in PROCESS_KINDS and line.event["kind"] not in {*ENGINE_EVENTS, PROGRAM_WAITING}:
            output = program_output(line.event)
        else:
            continue
        if output is None:  # an event without a text form
            output = canonical_json.compact(line.event).decode()
        seconds, rest_ns = divmod(line.virtual_time_ns, NS_PER_S)
        for text in output.split("\n"):
            print(f"{seconds:6}.{rest_ns // NS_PER_MS:03} {line.host_id or '(fault)'}  {text}")
