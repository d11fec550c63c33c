"""`simharness view` for the bundle of a live run. Such a run cannot be repeated, so its page is drawn from the bundle alone."""

import argparse
import shlex

from simharness.cli.commands import view_command
from simharness.live.live_report import read_live_run
from simharness.report.story.run_report import RunReport
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load

add_options = view_command.add_options


def run(args: argparse.Namespace) -> int:
    """Write the page, and print its path."""
    return view_command.view(args, _read_bundle)


def _read_bundle(bundle: Bundle, kinds: Kinds) -> RunReport:
    if bundle.manifest["termination"].get("source") != "live":
        return view_command.rerun_bundle(bundle, kinds)
    scenario = load(bundle.root / "scenario.toml", kinds).scenario
    return read_live_run(bundle, scenario, shlex.join(("simharness", "live", f"{bundle.root}/scenario.toml")))
