"""`simharness live`: run a scenario in real time, with one process per peer and loopback UDP.

`live/run.py` does the work, and saves the run as a bundle, as `simharness run` does. A live run
depends on the machine's load. If a host's periodic tick was a whole period late, the timing cannot
be trusted, and a Pass becomes Inconclusive.
"""

import argparse
import shlex
from pathlib import Path
from typing import Any, Final

from simharness.cli import arguments, formatting, progress
from simharness.cli.default_paths import default_name
from simharness.cli.exit_codes import ABORTED, INCONCLUSIVE, PASSED
from simharness.cli.stdio import print_error
from simharness.cli.verdict_output import print_verdicts, read_details
from simharness.live.run import LiveResult, check_run, run_live
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.plugins.overrides import Overrides, bugs_switched_on, option_warnings
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import Loaded, load
from simharness.support.errors import EngineAbort
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_MS, NS_PER_S

_RUNS: Final = Path(".simharness", "live")
_TOO_LATE: Final = "Inconclusive a tick was a whole period late: this machine was too busy. Run it again on an idle one"


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("file", metavar="FILE", help="scenario file")
    parser.add_argument("--out", metavar="DIR", help="bundle directory (default: in .simharness/live)")
    parser.add_argument("--seed", type=arguments.unsigned, metavar="N", help="override the scenario seed")
    parser.add_argument(
        "--address", default="127.0.0.1", metavar="IP", help="loopback address to bind (default: %(default)s)"
    )
    parser.add_argument("--keep-partial", action="store_true", help="keep the bundle of an aborted or interrupted run")
    arguments.add_overrides(parser)


def run(args: argparse.Namespace) -> int:
    """Run one file. An abort is reported in the same way as in a simulated run."""
    kinds = Kinds()
    overrides = Overrides.parse(args.bug, args.option)
    loaded = load(args.file, kinds, seed=args.seed, reconfigure=overrides.reconfigure)
    overrides.refuse_if_unused([loaded.scenario])
    file = printable(args.file)
    scenario = loaded.scenario
    bugs = bugs_switched_on(scenario)
    report: dict[str, Any] = {"file": file, "seed": scenario.seed, "bugs": bugs}
    out = Path(args.out) if args.out is not None else _RUNS.joinpath(default_name(args.file))
    check_run(loaded, out, args.address, file=file)
    if not args.json:
        formatting.print_bugs(bugs, option_warnings(scenario))
        processes = formatting.count(len(scenario.peers) + len(scenario.relays), "process", "processes")
        head = f"{file}  seed {scenario.seed}  {formatting.exact_seconds(scenario.duration_ns)} real  {processes}"
        print(f"scenario     {head}", flush=True)

    try:
        result = _run_with_progress(args, loaded, out)
    except EngineAbort as abort:
        print_error(abort)
        partial_bundle = printable(str(out)) if args.keep_partial else None
        if args.json:
            formatting.print_json(report | {"bundle": partial_bundle, "error": formatting.plain_abort(abort)})
        elif partial_bundle is not None:
            print(f"bundle       {partial_bundle} (partial)")
        return ABORTED
    if args.json:
        formatting.print_json(report | _as_json(result))
    else:
        _print_result(result, scenario, kinds)
    code = formatting.exit_code(result.verdicts)
    return INCONCLUSIVE if code == PASSED and not result.on_time else code


def _run_with_progress(args: argparse.Namespace, loaded: Loaded, out: Path) -> LiveResult:
    duration_ns = loaded.scenario.duration_ns
    with progress.bar("live", duration_ns) as show:

        def show_time(now_ns: int) -> None:
            show(now_ns, f"{now_ns // NS_PER_S} of {duration_ns // NS_PER_S} seconds")

        return run_live(loaded, out, address=args.address, keep_partial=args.keep_partial, watch=show_time)


def _print_result(result: LiveResult, scenario: Scenario, kinds: Kinds) -> None:
    print_verdicts(result.verdicts, read_details(result.verdicts, Bundle(result.bundle)))
    print(f"bundle       {printable(str(result.bundle))}")
    if any(verdict.outcome == "Fail" for verdict in result.verdicts):
        print(f"view         {_write_page(result, scenario, kinds)}")
    print(f"latest tick  {_format_ms(result.late_ns)} late, of a period of {_format_ms(result.tick_period_ns)}")
    if result.foreign_datagrams:
        print(f"dropped      {formatting.count(result.foreign_datagrams, 'datagram')} from outside the run")
    if not result.on_time:
        print(_TOO_LATE)


def _write_page(result: LiveResult, scenario: Scenario, kinds: Kinds) -> str:
    """Write the run's HTML page next to its bundle. Return the path, or why it was not written."""
    from simharness.cli.view_files import write_failure_page  # noqa: PLC0415  # slow to import, and needed only here
    from simharness.live.live_report import read_live_run  # noqa: PLC0415  # as above

    bundle = result.bundle
    command = shlex.join(("simharness", "live", printable(f"{bundle}/scenario.toml")))
    return write_failure_page(Path(f"{bundle}.html"), lambda: read_live_run(Bundle(bundle), scenario, command), kinds)


def _format_ms(time_ns: int) -> str:
    return f"{time_ns // NS_PER_MS} ms"


def _as_json(result: LiveResult) -> dict[str, Any]:
    return {
        "bundle": printable(str(result.bundle)),
        "digest": result.bundle_digest,
        "termination": formatting.plain(result.termination),
        "late_ns": result.late_ns,
        "tick_period_ns": result.tick_period_ns,
        "on_time": result.on_time,
        "foreign_datagrams": result.foreign_datagrams,
        "verdicts": [verdict.as_json() for verdict in result.verdicts],
    }
