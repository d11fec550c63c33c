"""`simharness explain`: show which faults a failure needs, and when it became inevitable.

`search/shrink/causes.py` finds this out by rerunning the scenario with fewer faults and with other
seeds. This module prints the result, and writes it into the HTML page of the run.
"""

import argparse
import shlex

from simharness.cli import arguments, formatting
from simharness.cli.exit_codes import PASSED
from simharness.cli.progress import ThrottledStatus, show_status
from simharness.cli.view_files import page_path
from simharness.report.html.run_page import RunPage
from simharness.report.story.causes import describe_certainty, describe_failing_seeds, needed_faults, unneeded_faults
from simharness.report.story.failure_history import History, context_lines, history_lines
from simharness.report.story.run_report import record_run
from simharness.search.shrink.causes import Explanation, explain
from simharness.simulator.bundle.files import write_file
from simharness.simulator.checks.histories.proof import Proof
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
    loaded = load(args.file, kinds, seed=args.seed)
    scenario = loaded.scenario
    formatting.print_changed_inputs(loaded, is_json=args.json)
    out = page_path(args.out, args.file)
    try:
        explanation = explain(scenario, kinds, args.runs, ThrottledStatus().show_status)
        show_status("")
    except InputError as error:  # the error names the scenario, not its file
        raise InputError(file=printable(args.file), field=error.problem.field, rule=error.problem.rule) from None

    replay_command = ["simharness", "run", args.file]
    if args.seed is not None:
        replay_command += ["--seed", str(args.seed)]
    # The history must end at the failure that `explain` has analysed.
    run_report, _ = record_run(scenario, kinds, shlex.join(replay_command), cites_first_error=True)
    run_page = RunPage(run_report, kinds)
    write_file(out, run_page.html(explanation=explanation).encode())

    history = run_page.history
    proof = None if run_report.first_failure is None else run_report.first_failure.proof
    page = printable(str(out))
    if args.json:
        formatting.print_json(_as_json(explanation, proof, history, page))
    else:
        _print_explanation(explanation, proof, history, page)
    return PASSED


def _as_json(explanation: Explanation, proof: Proof | None, history: History, page: str) -> dict[str, object]:
    rows = sorted([*history.rows, *(row for section in history.sections for row in section.rows)])
    return {
        "failure": str(explanation.failure.signature),
        "needed": [{"faults": needed, "instead": instead} for needed, instead in needed_faults(explanation)],
        "others": unneeded_faults(explanation),
        "complete": explanation.is_complete,
        "failing": explanation.failing,
        "certain_ns": explanation.certain_ns,
        "over_time": [{"at_ns": at_ns, "failing": failing} for at_ns, failing in explanation.over_time],
        "proof": [] if proof is None else [str(recorded) for recorded in proof.operations],
        "history": [{"at_ns": row.at_ns, "where": row.where, "text": row.text} for row in rows],
        "view": page,
    }


def _print_explanation(explanation: Explanation, proof: Proof | None, history: History, page: str) -> None:
    print(f"failure      {explanation.failure.signature}")
    for needed, alternatives in needed_faults(explanation):
        print(f"needed       {printable(needed)}")
        for alternative in alternatives:
            print(f"  or         {printable(alternative)}")
    for fault in unneeded_faults(explanation):
        print(f"not needed   {printable(fault)}")
    print(f"seeds        {describe_failing_seeds(explanation)}")
    print(f"certainty    {describe_certainty(explanation)}")
    if proof is not None:
        formatting.print_list("violation", [printable(line) for line in (proof.note, *proof.lines())])
    formatting.print_list("context", context_lines(history))
    formatting.print_list("led to it", history_lines(history))
    print(f"view         {page}")
