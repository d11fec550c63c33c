"""`simharness explain`: which faults a failure needs, and from when on it was certain."""

import argparse
import shlex

from simharness.cli import arguments, formatting
from simharness.cli.exit_codes import PASSED
from simharness.cli.progress import Pulse, tell
from simharness.cli.view_files import page_path
from simharness.report.html.run_page import draw_run, history_of
from simharness.report.story.causes import certainty_of, needed_faults, seeds_of, unneeded_faults
from simharness.report.story.failure_history import history_lines
from simharness.report.story.run_report import record_run
from simharness.search.shrink.causes import explain
from simharness.simulator.bundle.files import write_file
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("file", metavar="FILE", help="failing scenario file")
    parser.add_argument("--out", metavar="FILE", help="HTML page to write (default: in .simharness/views)")
    parser.add_argument("--seed", type=arguments.unsigned, metavar="N", help="override the scenario seed")
    parser.add_argument(
        "--runs",
        type=arguments.small_count,
        default=400,
        metavar="N",
        help="maximum number of runs with fewer faults (default: %(default)s)",
    )


def run(args: argparse.Namespace) -> int:
    """Explain the first failure, and write the page of the run with the explanation."""
    kinds = Kinds()
    scenario = load(args.file, kinds, seed=args.seed).scenario
    formatting.print_env_file_notes(scenario, is_json=args.json)
    out = page_path(args.out, args.file)
    try:
        explanation = explain(scenario, kinds, args.runs, Pulse().tell)
        tell("")
    except InputError as error:  # the error names the scenario, not its file
        raise InputError(file=printable(args.file), field=error.problem.field, rule=error.problem.rule) from None
    seed = () if args.seed is None else ("--seed", str(args.seed))
    view, _ = record_run(scenario, kinds, shlex.join(("simharness", "run", args.file, *seed)))
    write_file(out, draw_run(view, kinds, explanation=explanation).encode())
    history = history_of(view, kinds)
    if args.json:
        formatting.print_json(
            {
                "failure": str(explanation.failure.signature),
                "needed": [{"faults": needed, "instead": instead} for needed, instead in needed_faults(explanation)],
                "others": unneeded_faults(explanation),
                "complete": explanation.is_complete,
                "failing": explanation.failing,
                "certain_ns": explanation.certain_ns,
                "over_time": [{"at_ns": at_ns, "failing": failing} for at_ns, failing in explanation.over_time],
                "history": [{"at_ns": row.at_ns, "where": row.where, "text": row.text} for row in history.rows],
                "view": printable(str(out)),
            }
        )
        return PASSED
    print(f"failure      {explanation.failure.signature}")
    for needed, instead in needed_faults(explanation):
        print(f"needed       {printable(needed)}")
        for other in instead:
            print(f"  or         {printable(other)}")
    for other in unneeded_faults(explanation):
        print(f"not needed   {printable(other)}")
    print(f"seeds        {seeds_of(explanation)}")
    print(f"certainty    {certainty_of(explanation)}")
    formatting.print_list("led to it", history_lines(history))
    print(f"view         {printable(str(out))}")
    return PASSED
