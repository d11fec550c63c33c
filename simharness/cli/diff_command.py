"""`simharness diff`: the first line in which two bundles differ."""

import argparse
from pathlib import Path

from simharness.bundle.diff import bundle_divergence
from simharness.bundle.manifest import SCENARIO, sha256_hex
from simharness.bundle.reader import Bundle
from simharness.cli import arguments, formatting
from simharness.cli.exit_codes import FAILED, PASSED


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("first", metavar="A", help="bundle directory")
    parser.add_argument("second", metavar="B", help="bundle directory")
    parser.add_argument(
        "--context",
        type=arguments.small_count,
        default=3,
        metavar="N",
        help="lines shown before the divergence (3)",
    )


def run(args: argparse.Namespace) -> int:
    """Compare two bundles; exit 1 if they differ."""
    found = bundle_divergence(_described(args.first), _described(args.second), args.context)
    if args.json:
        formatting.print_json({"equal": found is None, "divergence": None if found is None else found._asdict()})
    elif found is None:
        print("events, snapshots and verdicts are equal")
    else:
        formatting.print_divergence(found, args.first, args.second)
    return PASSED if found is None else FAILED


def _described(path: str) -> Bundle:
    """Return a bundle after checking that its manifest is readable and matches its scenario. Its events may have been edited."""
    bundle = Bundle(Path(path))
    if sha256_hex(bundle.scenario_text.encode()) != bundle.manifest["scenario_sha256"]:
        raise bundle.malformed(SCENARIO, "scenario_sha256", "the file and its hash in the manifest do not agree")
    return bundle
