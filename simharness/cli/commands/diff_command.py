"""`simharness diff`: show the first line at which two bundles (the saved output of runs) differ."""

import argparse
from pathlib import Path

from simharness.cli import arguments, formatting
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.simulator.bundle.diff import bundle_divergence
from simharness.simulator.bundle.manifest import SCENARIO, sha256_hex
from simharness.simulator.bundle.reader import Bundle


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("first", metavar="A", help="bundle directory")
    parser.add_argument("second", metavar="B", help="bundle directory")
    parser.add_argument(
        "--context",
        type=arguments.small_count,
        default=3,
        metavar="N",
        help="lines of context (default: %(default)s)",
    )


def run(args: argparse.Namespace) -> int:
    """Compare two bundles; exit 1 if they differ."""
    divergence = bundle_divergence(_open_bundle(args.first), _open_bundle(args.second), args.context)
    if args.json:
        formatting.print_json(
            {"equal": divergence is None, "divergence": None if divergence is None else divergence._asdict()}
        )
    elif divergence is None:
        print("events, snapshots and verdicts are equal")
    else:
        formatting.print_divergence(divergence, args.first, args.second)
    return PASSED if divergence is None else FAILED


def _open_bundle(path: str) -> Bundle:
    """Open a bundle and verify only its scenario's hash, so that edited event logs can be compared."""
    bundle = Bundle(Path(path))
    if sha256_hex(bundle.scenario_text.encode()) != bundle.manifest["scenario_sha256"]:
        raise bundle.malformed(SCENARIO, "scenario_sha256", "the file does not match its hash in the manifest")
    return bundle
