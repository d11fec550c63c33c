"""What `simharness run` offers for real processes: their output, ways to debug them, and scenarios without a file.

Given `--program`, or a command after `--`, the command generates a scenario in which every peer
(simulated machine) runs that code. Every `simharness run` imports this module, so it imports little.
"""

import argparse
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from simharness.cli import arguments, formatting
from simharness.cli.commands import run_command
from simharness.cli.default_paths import flat_name
from simharness.processes.report.program_report import IGNORED_KINDS, ignored_errors, is_cut_off
from simharness.processes.shared.interactions import INTERACTION
from simharness.processes.shared.program_events import PROCESS_KINDS, PROGRAM_KIND, PROGRAM_WAITING, program_output
from simharness.report.coverage_text import ignored_lines
from simharness.report.story.event_meaning import meaning_of
from simharness.simulator.bundle.files import write_file
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.engine.records import CALL_INTERRUPTED, ENGINE_EVENTS
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario_files.loader import Loaded, Source, loads
from simharness.support import canonical_json
from simharness.support.errors import UsageError
from simharness.support.run_context.debugging import Debugging, LineStop
from simharness.support.run_context.source_watch import watching_sources
from simharness.support.safe_repr import printable
from simharness.support.secret_sources import known_secrets
from simharness.support.units import NS_PER_MS, NS_PER_S

_PROGRAMS_DIR: Final = Path(".simharness", "programs")
_DEFAULT_PEERS: Final = 3
_DEFAULT_SECONDS: Final = 60
_DISK_FAULTS: Final = {"power_lost": "disk_crash", "full": "disk_full", "sync_failed": "disk_sync_failure"}
"""The fault behind each reason of the event `DiskFault`."""
_IGNORED_ERROR_EVENT: Final = re.compile(rb'\{"kind":"(%s)"' % "|".join(IGNORED_KINDS).encode())
"""Picks lines from the event log without parsing every line as JSON."""


class _GeneratedScenario(NamedTuple):
    """The scenario file for `--program` or a command, before it is written."""

    path: Path
    text: str


def add_options(parser: arguments.ArgumentParser) -> None:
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
        "--exec", metavar="PEER", help="run the command after -- on this peer, or else open a shell there"
    )
    parser.option_with_words = "exec"
    parser.set_defaults(words=())
    parser.add_argument("--export", nargs=2, metavar=("PEER", "DIR"), help="copy this peer's files to a new directory")
    parser.add_argument("--stacks", metavar="PEER", help="print the stacks of this peer's threads")
    parser.add_argument(
        "--at",
        type=arguments.seconds,
        metavar="SECONDS",
        help="virtual time to stop at (default: the end; with --debug, the start)",
    )
    parser.add_argument(
        "--trace-calls", metavar="PEER", help="print the system calls of this peer's executable to stderr"
    )
    run_command.add_common_options(parser)


@watching_sources()
def run(args: argparse.Namespace) -> int:
    """Run every scenario, and return the worst exit code."""
    kinds = Kinds()
    if any(option is not None for option in (args.exec, args.export, args.stacks)):
        from simharness.processes.commands.look_inside import look_inside  # noqa: PLC0415  # slow to import

        return look_inside(args, kinds)
    generated = None
    words = args.files
    if args.program is not None or _has_command(args):
        generated = _generate_scenario(args, words)
        # From here on, act as if the user had named the generated file and given `--output`.
        args.files = [str(generated.path)]
        args.output = True
        loaded = [_load_generated(args, generated, kinds)]
    else:
        _check_file_arguments(args)
        loaded = run_command.load_files(args, kinds)
    debug_state = Debugging(at_breakpoints=True, line=_debugger_stop(args, loaded))
    _set_call_trace(args, loaded)

    runs = run_command.prepare_runs(args, loaded, kinds, _ProcessFileRun)
    code = run_command.run_all(runs, debug_state)

    if generated is not None:  # written last, so that a rejected program leaves no file behind
        masked_words = list(map(known_secrets().mask_setting, words))
        write_file(generated.path, _generate_scenario(args, masked_words).text.encode())
    if args.json:
        run_command.print_json_report(runs)
    elif debug_state.line is not None:  # reset to None when the debugger opens
        time = formatting.exact_seconds(args.at or 0)
        print(f"note         no debugger opened: the program of {args.debug} did nothing after {time}")
    return code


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


def _generate_scenario(args: argparse.Namespace, words: list[str]) -> _GeneratedScenario:
    from simharness.processes.commands.new_scenario import scenario_text  # noqa: PLC0415  # few runs have programs

    text = scenario_text(
        args.program, words, peers=args.peers or _DEFAULT_PEERS, seconds=args.seconds or _DEFAULT_SECONDS
    )
    arguments.require_utf8([text], "--program" if args.program else "--", "the arguments of a program")
    program = args.program or Path(words[0]).name
    stem = flat_name((f"{program.replace(':', '-')}.toml",))
    return _GeneratedScenario(_PROGRAMS_DIR / f"{stem}.toml", text)


def _load_generated(args: argparse.Namespace, generated: _GeneratedScenario, kinds: Kinds) -> Loaded:
    overrides = Overrides.parse(args.bug, args.option)
    scenario = loads(generated.text, kinds, name="(command line)", seed=args.seed, reconfigure=overrides.reconfigure)
    overrides.refuse_if_unused([scenario])
    return Loaded(scenario, (Source(generated.path.name, generated.text.encode()),))


def _debugger_stop(args: argparse.Namespace, loaded: list[Loaded]) -> LineStop | None:
    """Return where `--debug` opens a debugger."""
    if args.debug is None:
        if args.at is not None:
            raise UsageError("--at", "needs --exec, --export, --stacks or --debug")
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
        raise UsageError("--debug", f"{rule}. For another executable, use --exec, --stacks or --trace-calls")
    return LineStop(args.debug, args.at or 0)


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


# Running one scenario


class _ProcessFileRun(run_command.FileRun):
    """Also reports the errors and the output of the scenario's programs, if it has any."""

    _ignored_errors: Sequence[str] = ()

    @property
    def _has_programs(self) -> bool:
        return any(peer.kind in PROCESS_KINDS for peer in self.scenario.peers)

    def inspect(self, bundle: Bundle, verdicts: Sequence[Verdict]) -> None:
        super().inspect(bundle, verdicts)
        if self._has_programs:
            self._ignored_errors = _read_ignored_errors(bundle)
            if self.args.json:
                self.json_report["program_failures"] = _read_program_failures(bundle)
        if self.args.output and not self.args.json:
            _print_output(bundle)

    def print_notes(self) -> None:
        formatting.print_list("ignored", self._ignored_errors)
        super().print_notes()

    def prints_history(self) -> bool:
        return self._has_programs or super().prints_history()

    def wants_page(self) -> bool:
        is_short = super().wants_page()
        if is_short or not self._has_programs:
            return is_short
        from simharness.report.story.run_story import story_class  # noqa: PLC0415  # slow to import

        # A failed history and a custom report get their text from the run that draws the page.
        return bool(self.details.proofs) or story_class(self.scenario).has_custom_report

    def show_page(self, view_command: Sequence[str], replay_command: Sequence[str]) -> None:
        if self.args.debug is None:
            super().show_page(view_command, replay_command)


def _read_ignored_errors(bundle: Bundle) -> list[str]:
    """Return a line for each distinct program error that did not fail the run."""
    records = [canonical_json.parse(line) for line in bundle.lines() if _IGNORED_ERROR_EVENT.search(line)]
    counts = ignored_errors((record["host_id"], record["event"]) for record in records)
    return [printable(line) for line in ignored_lines(counts)]


def _read_program_failures(bundle: Bundle) -> list[str]:
    """Return the distinct signatures of the run's program failures, in order of occurrence."""
    events = [canonical_json.parse(line)["event"] for line in bundle.lines() if PROGRAM_FAILED.encode() in line]
    return list(dict.fromkeys(str(event.get("signature")) for event in events if event["kind"] == PROGRAM_FAILED))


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
            output = meaning_of(line.event).text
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
