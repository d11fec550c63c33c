"""`simharness view`: draw a run as an HTML page or an SVG picture.

The target is a scenario file or a bundle (a saved run). In both cases the scenario runs again in
memory to collect the data for the page. For a bundle, the new run must match the saved events.
"""

import argparse
import shlex
import webbrowser
from collections.abc import Callable, Sequence
from pathlib import Path

from simharness.cli import arguments
from simharness.cli.exit_codes import PASSED
from simharness.cli.formatting import print_json
from simharness.cli.view_files import page_path
from simharness.report.html.run_page import RunPage
from simharness.report.story.run_report import RunReport, record_run
from simharness.simulator.bundle.files import write_file
from simharness.simulator.bundle.masking import recorded_events_digest
from simharness.simulator.bundle.reader import Bundle, open_checked
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError, UsageError
from simharness.support.safe_repr import printable
from simharness.support.units import seconds


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("target", metavar="TARGET", help="scenario file or bundle directory")
    parser.add_argument("--open", action="store_true", help="open the page in the browser")
    parser.add_argument("--out", metavar="FILE", help="write .html or .svg (default: in .simharness/views)")
    parser.add_argument(
        "--from", dest="start", type=arguments.seconds, metavar="SECONDS", help="start of the virtual time to show"
    )
    parser.add_argument(
        "--to", dest="end", type=arguments.seconds, metavar="SECONDS", help="end of the virtual time to show"
    )
    parser.add_argument(
        "--peer",
        metavar="ID",
        action="append",
        default=[],
        help="show only this peer's messages and events (repeatable)",
    )
    parser.add_argument("--segments", action="store_true", help="also show TCP segments that complete no message")
    parser.add_argument(
        "--field", metavar="NAME", action="append", default=[], help="show this state snapshot field (repeatable)"
    )


def run(args: argparse.Namespace) -> int:
    """Write the page, and print its path."""
    return view(args, rerun_bundle)


def view(args: argparse.Namespace, read_bundle: Callable[[Bundle, Kinds], RunReport]) -> int:
    """Run the command. `read_bundle` collects the data if the target is a bundle."""
    if args.end is not None and args.end <= (args.start or 0):
        rule = "must be later than 0" if args.start is None else "must be later than --from"
        raise UsageError("--to", rule)
    out = page_path(args.out, args.target, ".svg")
    if args.field and out.suffix == ".svg":
        raise UsageError("--field", "needs the .html page")
    kinds = Kinds()
    if Path(args.target).is_dir():
        run_report = read_bundle(open_checked(args.target), kinds)
    else:
        scenario = load(args.target, kinds).scenario
        run_report, _ = record_run(scenario, kinds, shlex.join(("simharness", "run", args.target)))
    _check_peers(args.peer, run_report)
    if args.start is not None and args.start >= run_report.end_ns:
        raise UsageError("--from", f"must be earlier than the end of the run, {seconds(run_report.end_ns)}")

    end_ns = None if args.end is None else min(args.end, run_report.end_ns)
    page = RunPage(run_report, kinds, start_ns=args.start, end_ns=end_ns, only=args.peer, segments=args.segments)
    content = page.svg() if out.suffix == ".svg" else page.html(args.field)
    write_file(out, content.encode())
    if args.open:
        webbrowser.open(out.resolve().as_uri())
    if args.json:
        print_json({"view": printable(str(out)), "failures": len(run_report.failures)})
    else:
        print(f"view         {printable(str(out))}")
    return PASSED


def _check_peers(peers: Sequence[str], run_report: RunReport) -> None:
    known = [peer.id for peer in run_report.trace.scenario.peers]
    for peer in peers:
        if peer not in known:
            rule = f"{peer!r} is unknown; choose from {', '.join(known)}"
            raise UsageError("--peer", rule)


def rerun_bundle(bundle: Bundle, kinds: Kinds) -> RunReport:
    """Run the scenario of a bundle.

    Raises:
        InputError: If the bundle is partial, or its scenario now produces different events.
    """
    target = str(bundle.root)
    scenario = load(bundle.root / "scenario.toml", kinds).scenario
    replay_command = shlex.join(("simharness", "replay", target))
    run_report, digest = record_run(scenario, kinds, replay_command)
    if digest == recorded_events_digest(bundle):
        return run_report

    if bundle.manifest["termination"]["reason"] == "aborted":
        view_command = shlex.join(("simharness", "view", f"{target}/scenario.toml"))
        rule = f"this bundle is partial: its run was aborted. `{view_command}` shows the whole run"
        raise InputError(file=target, field="termination.reason", rule=rule)
    rule = f"its scenario now gives different events: the code or the bundle changed. `{replay_command}` shows where"
    raise InputError(file=target, field="events_ndjson_sha256", rule=rule)
