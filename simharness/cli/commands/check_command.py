"""`simharness check`: validate scenario files without running them, and print what each contains."""

import argparse

from simharness.cli.exit_codes import PASSED
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import mutation_counts
from simharness.simulator.scenario_files.loader import load
from simharness.support import canonical_json
from simharness.support.errors import Problem, ScenarioError
from simharness.support.safe_repr import printable


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("files", nargs="+", metavar="FILE", help="scenario file")


def run(args: argparse.Namespace) -> int:
    """Validate every file; report the mistakes of all files together."""
    kinds = Kinds()
    reports = []
    problems: list[Problem] = []
    for file in args.files:
        try:
            scenario = load(file, kinds).scenario
        except ScenarioError as error:
            problems += error.problems
            continue
        counts = {
            "peers": len(scenario.peers),
            "relays": len(scenario.relays),
            **mutation_counts(scenario),
            "snapshots": len(scenario.snapshots),
            "assertions": len(scenario.assertions),
        }
        name = printable(file)
        reports.append({"file": name, "name": scenario.name, "seed": scenario.seed, **counts})
        if not args.json:
            print(f"ok  {name}  " + "  ".join(f"{count} {what}" for what, count in counts.items()))
    if problems:
        raise ScenarioError(problems)
    if args.json:
        print(canonical_json.pretty({"files": reports}).decode())
    return PASSED
