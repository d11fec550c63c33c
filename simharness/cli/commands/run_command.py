"""`simharness run`: simulate scenario files and print their verdicts.

Each run is saved as a bundle: a directory with the scenario, its event log and its verdicts. All
files, options and output paths are validated before the first run. After a failure, the scenario
may run a second time to draw an HTML page.
"""

import argparse
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final

from msgspec.structs import replace

from simharness.cli import arguments, formatting, progress, verdict_output
from simharness.cli.default_paths import PICTURE_MARK, default_name, flat_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.cli.link_waits import LinkWaits
from simharness.cli.stdio import print_error
from simharness.report.vacuity_text import why_file_is_vacuous
from simharness.search.coverage.counters import count
from simharness.search.faults.effects import Effects
from simharness.search.scenario_header import UNDECIDED_REPLAY, Header, optional_header
from simharness.simulator.bundle.files import structured_io
from simharness.simulator.bundle.manifest import check_bundle_output
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.disk.interface import interrupted_call_note
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import BUDGET_RULES, DEFAULT_LIMITS, MAX_MESSAGES, Limits, Termination
from simharness.simulator.engine.records import Record  # noqa: TC001  # the types of a run are loaded anyway
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.overrides import Overrides, bugs_switched_on, option_warnings
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import BundleResult, Run, run_to_bundle
from simharness.simulator.scenario.assertions import Verdict, worst_outcome
from simharness.simulator.scenario.links import Delay
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import Loaded, load
from simharness.support.errors import EngineAbort, InputError, OperationalError, Problem, ScenarioError, UsageError
from simharness.support.interrupts import is_quit, notes_of
from simharness.support.run_context.debugging import DebuggerQuit, Debugging, NoTerminal, debugging
from simharness.support.run_context.progress import listening
from simharness.support.run_context.recording import Recording, from_recording, using_recording
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable

_RUNS_DIR: Final = Path(".simharness", "runs")
_MAX_PAGE_DISPATCHES: Final = 10_000
"""The longest run that gets a page by default. A page takes three times as long as its run, which
is about half a second at this limit."""
_CUSTOM_REPORT_ROWS: Final = 26
_MAX_NOTES: Final = 3
_WORST_FIRST: Final = (ABORTED, FAILED, INCONCLUSIVE, PASSED)


class _VacuityCheck(Effects):
    """Makes a run Inconclusive if its file passes without testing anything, as pytest does.

    It is the observer of one run. Let the run fill `records`, and then call `applied_to`.

    Args:
        header: The header of the file.
        link_waits: Gets the deliveries too, because a run has only one observer.
    """

    def __init__(self, header: Header, link_waits: LinkWaits | None) -> None:
        super().__init__()
        self._header = header
        self.records: list[Record] = []
        self._link_waits = link_waits

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Store one delivery, and pass it on."""
        super().delivered(source, target, tag, sent_at_ns, at_ns, delay)
        if self._link_waits is not None:
            self._link_waits.delivered(source, target, tag, sent_at_ns, at_ns, delay)

    def applied_to(self, result: BundleResult, scenario: Scenario, kinds: KindRegistry) -> BundleResult:
        """Return the result, with one more verdict if it is a vacuous Pass."""
        if self._header.expected == "sensitivity-study":
            return result
        if not result.verdicts or worst_outcome(result.verdicts) != "Pass":
            return result
        counters = count(self.records, scenario, result.verdicts, self)
        reasons = why_file_is_vacuous(
            Run(scenario, self.records, result.termination), self._header.effects, counters, kinds
        )
        if not reasons:
            return result
        note = "; ".join(reasons)
        verdict = Verdict(name="file", kind="test_applies", parameters={}, outcome="Inconclusive", note=note)
        return replace(result, verdicts=(*result.verdicts, verdict))


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("files", nargs="*", metavar="FILE", help="scenario file")
    add_common_options(parser)


def add_common_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that apply to any scenario."""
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
    if not args.files:
        raise UsageError("FILE", "name a scenario file")
    kinds = Kinds()
    runs = prepare_runs(args, load_files(args, kinds), kinds, FileRun)
    code = run_all(runs, Debugging(at_breakpoints=True))
    if args.json:
        print_json_report(runs)
    return code


def run_all(runs: Sequence["FileRun"], debug_state: Debugging) -> int:
    """Run the scenarios in order, and return the worst exit code."""
    codes = []
    for file_run in runs:
        try:
            with listening(progress.step_of_run), debugging(debug_state):
                codes.append(file_run.run())
        except NoTerminal as error:
            raise OperationalError(str(error)) from None
        except (Exception, SystemExit) as error:
            if is_quit(error):
                raise DebuggerQuit from None
            raise
    return min(codes, key=_WORST_FIRST.index)


def print_json_report(runs: Sequence["FileRun"]) -> None:
    """Print the output of `--json` for finished runs."""
    formatting.print_json({"runs": [file_run.json_report for file_run in runs]})


# Preparing the runs


def load_files(args: argparse.Namespace, kinds: Kinds, *, is_quiet: bool = False) -> list[Loaded]:
    """Load every file; report the mistakes of all files together."""
    overrides = Overrides.parse(args.bug, args.option)
    loaded: list[Loaded] = []
    problems: list[Problem] = []
    for file in args.files:
        _check_requirements(file, is_quiet=is_quiet or args.json)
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


def prepare_runs(
    args: argparse.Namespace, loaded: list[Loaded], kinds: Kinds, run_class: type["FileRun"]
) -> list["FileRun"]:
    """Return a run for each of `args.files`, after checking where their bundles go."""
    paths = _bundle_paths(args, loaded)
    return [
        run_class(args, printable(file), scenario, path, kinds)
        for file, scenario, path in zip(args.files, loaded, paths, strict=True)
    ]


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


class FileRun:
    """Runs one scenario and reports on it. Call `run` once, and then read `json_report`.

    `run_to_bundle` calls back twice: `_drive` runs the engine, and `inspect` reads what the report
    needs from the finished bundle. An aborted run is not inspected. A plugin may extend the methods after `run`
    that have public names.
    """

    def __init__(self, args: argparse.Namespace, file: str, loaded: Loaded, bundle_path: Path, kinds: Kinds) -> None:
        self.args = args
        self._display_name = file
        self._loaded = loaded
        self.scenario = loaded.scenario
        self._bundle_path = bundle_path
        self._kinds = kinds
        self._link_waits = None if args.json else LinkWaits(loaded.scenario)
        self._header = optional_header(loaded.sources[0].content.decode())
        self._recording = Recording()
        """The replies of external hosts, from which the page is drawn without running them again."""
        self._dispatches = 0
        """The number of events that the engine dispatched. It predicts the cost of the page."""
        self.details = verdict_output.VerdictDetails()
        self.json_report: dict[str, Any] = {"file": file, "seed": loaded.scenario.seed}

    def run(self) -> int:
        """Return the exit code. An abort is reported rather than raised, so that other files still run."""
        args = self.args
        self._report_start()
        # As under pytest, a file that is a test must test something. Only such a run is kept in memory.
        header = self._header
        vacuity = _VacuityCheck(header, self._link_waits) if header else None
        try:
            with using_recording(self._recording):
                result = run_to_bundle(
                    self._loaded,
                    self._bundle_path,
                    self._kinds,
                    drive=self._drive,
                    inspect=self.inspect,
                    keep_partial=args.keep_partial,
                    observer=vacuity or self._link_waits,
                    records=vacuity.records if vacuity else None,
                    limits=Limits(args.max_dispatches, args.max_pending),
                    max_messages=args.messages,
                )
        except EngineAbort as abort:
            self._report_abort(abort)
            return ABORTED

        is_undecided = worst_outcome(result.verdicts) == "Inconclusive"
        if vacuity:
            result = vacuity.applied_to(result, self.scenario, self._kinds)
        _remove_old_page(Path(f"{result.bundle}.html"))
        if not args.json:
            self.print_notes()
            _print_result(result, self.details)
            if is_undecided and header and header.expected == "fail-until-fix":  # a shrunk run may end too early
                print(f"note         {UNDECIDED_REPLAY}")
            if any(verdict.outcome == "Fail" for verdict in result.verdicts):
                bundle = str(self._bundle_path)
                self.show_page(["simharness", "view", printable(bundle)], ["simharness", "replay", bundle])
        self.json_report |= {
            "bundle": printable(str(result.bundle)),
            "digest": result.bundle_digest,
            "termination": formatting.plain(result.termination),
            "verdicts": [verdict.as_json() for verdict in result.verdicts],
        }
        return formatting.exit_code(result.verdicts)

    def inspect(self, bundle: Bundle, verdicts: Sequence[Verdict]) -> None:
        """Read the finished bundle, before the verdicts are printed."""
        self.details = verdict_output.read_details(verdicts, bundle)

    def print_notes(self) -> None:
        """Print the lines that precede the verdicts."""
        if self._link_waits is not None and self._link_waits.note is not None:
            print(f"note         {self._link_waits.note}")

    def prints_history(self) -> bool:
        """Tell whether the run that draws the page also prints what led to the failure."""
        return bool(self.details.proofs)

    def wants_page(self) -> bool:
        """Tell whether a failure gets its page if no option decides that."""
        return self._dispatches <= _MAX_PAGE_DISPATCHES

    def show_page(self, view_command: Sequence[str], replay_command: Sequence[str]) -> None:
        """Write the failure's page and print its path, or else print the command that would write it."""
        if self.wants_page() if self.args.page is None else self.args.page:
            print(f"view         {self._write_page(shlex.join(replay_command))}")
        else:
            print(f"view         {shlex.join(view_command)}")

    def _drive(self, engine: Engine, end_ns: int) -> Termination:
        try:
            return progress.finish(engine, end_ns)
        finally:
            self._dispatches = engine.dispatches

    def _report_start(self) -> None:
        scenario = self.scenario
        bugs = bugs_switched_on(scenario)
        warnings = option_warnings(scenario)
        self.json_report["bugs"] = bugs
        if warnings:
            self.json_report["warnings"] = warnings
        if not self.args.json:
            formatting.print_bugs(bugs, warnings)
            duration = formatting.exact_seconds(scenario.duration_ns)
            if scenario.test is not None:  # the driver ends the run
                duration = f"at most {duration}"
            print(f"scenario     {self._display_name}  seed {scenario.seed}  {duration} virtual")
        formatting.print_changed_inputs(self._loaded, is_json=self.args.json)

    def _report_abort(self, abort: EngineAbort) -> None:
        print_error("\n".join([str(abort), *notes_of(abort)]))
        partial_bundle = printable(str(self._bundle_path)) if self.args.keep_partial else None
        self.json_report |= {"bundle": partial_bundle, "error": formatting.plain_abort(abort)}
        if self.args.json:
            return
        if partial_bundle is not None:
            print(f"bundle       {partial_bundle} (partial)")
        if abort.rule not in BUDGET_RULES:
            # There is no complete bundle to replay, so the page refers to the scenario file.
            overrides = [] if self.args.seed is None else ["--seed", str(self.args.seed)]
            for bug in self.args.bug:
                overrides += ["--bug", bug]
            for option in self.args.option:
                overrides += ["--option", option]
            replay_command = ["simharness", "run", self._display_name, *overrides]
            # `simharness view` accepts no overrides.
            view_command = [*replay_command, "--page"] if overrides else ["simharness", "view", self._display_name]
            self.show_page(view_command, replay_command)

    @debugging(None)  # do not stop at the same breakpoints again
    def _write_page(self, replay: str) -> str:
        """Rerun the scenario to draw its page. See also `prints_history`."""
        from simharness.cli.view_files import write_failure_page  # noqa: PLC0415  # slow to import
        from simharness.report.html.run_page import history_of  # noqa: PLC0415  # as above
        from simharness.report.story.failure_history import context_lines, fault_lines, history_lines  # noqa: PLC0415  # as above
        from simharness.report.story.run_report import RunReport, record_run  # noqa: PLC0415  # as above

        def rerun() -> RunReport:
            run_report, _ = from_recording(self._recording, lambda: record_run(self.scenario, self._kinds, replay))
            if not self.prints_history():
                return run_report
            history = history_of(run_report, self._kinds)
            if history.custom:
                print("\n".join(history.custom.lines(_CUSTOM_REPORT_ROWS)))
            else:
                formatting.print_list("context", context_lines(history))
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
