"""`simharness replay`: check that a saved run (a bundle) can be reproduced exactly.

The bundle's scenario runs again into a temporary bundle, and the digests of the two are compared.
A difference means that the code or an input has changed, or that the code is not deterministic.
"""

import argparse
import tempfile
from pathlib import Path

from simharness.cli import formatting, progress
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.simulator.bundle.diff import Divergence, bundle_divergence
from simharness.simulator.bundle.digest import bundle_digest
from simharness.simulator.bundle.reader import Bundle, open_checked
from simharness.simulator.engine.execution import UNLIMITED
from simharness.simulator.plugins.overrides import bugs_switched_on, option_warnings
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("bundle", metavar="BUNDLE", help="bundle directory")


def run(args: argparse.Namespace) -> int:
    """Replay into a scratch directory; exit 1 if the digests differ, and show the first divergence."""
    return PASSED if replay(args) is None else FAILED


def replay(args: argparse.Namespace) -> Divergence | None:
    """Replay the bundle and print the result. Return the first divergence, or None if the digests are equal."""
    original = open_checked(args.bundle)
    _check_replayable(original)
    recorded = bundle_digest(original.root)
    kinds = Kinds()
    loaded = load(original.root.joinpath("scenario.toml"), kinds)
    if not args.json:
        formatting.print_bugs(bugs_switched_on(loaded.scenario), option_warnings(loaded.scenario))
    formatting.print_changed_inputs(loaded, is_json=args.json)

    with tempfile.TemporaryDirectory(prefix="simharness-replay-") as scratch:
        result = run_to_bundle(loaded, Path(scratch, "bundle"), kinds, drive=progress.finish, limits=UNLIMITED)
        same = result.bundle_digest == recorded
        difference = None if same else bundle_divergence(original, Bundle(result.bundle), context=3)
    assert same or difference is not None, "digests differ only where some file does"

    if args.json:
        divergence = None if difference is None else difference._asdict()
        formatting.print_json(
            {"equal": same, "recorded": recorded, "replayed": result.bundle_digest, "divergence": divergence}
        )
    elif difference is None:
        print(f"replayed to the same digest {recorded}")
    else:
        formatting.print_divergence(difference, "recorded", "replayed")
        if loaded.changed_inputs():
            print("The runs had different inputs: see the note at the top. Restore the old value to replay this bundle")
    return difference


def _check_replayable(bundle: Bundle) -> None:
    termination = bundle.manifest["termination"]
    manifest_path = str(bundle.root.joinpath("manifest.json"))
    if termination.get("source") == "live":
        rule = "a live run cannot be replayed; simulate its scenario with `simharness run` and compare the verdicts"
        raise InputError(file=manifest_path, field="termination.source", rule=rule)
    if termination["reason"] == "aborted":
        rule = "this bundle is partial: its run was aborted; use `simharness run` on its scenario"
        raise InputError(file=manifest_path, field="termination.reason", rule=rule)
