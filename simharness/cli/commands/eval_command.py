"""`simharness eval`: re-evaluate the assertions of a saved run (a bundle) without running it again."""

import argparse

from simharness.cli import formatting
from simharness.cli.verdict_output import print_verdicts, read_details
from simharness.simulator.bundle.reader import open_checked
from simharness.simulator.checks.post_run import write_verdicts
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("bundle", metavar="BUNDLE", help="bundle directory")


def run(args: argparse.Namespace) -> int:
    """Check the bundle's hashes, evaluate its assertions, rewrite `verdicts.json`."""
    bundle = open_checked(args.bundle)
    try:
        old_verdicts = bundle.verdicts  # None if the bundle has no verdicts yet
        was_readable = True
    except InputError:  # a damaged file is simply replaced
        old_verdicts = None
        was_readable = False
    verdicts = write_verdicts(bundle)
    changed = not was_readable or (old_verdicts is not None and old_verdicts != bundle.verdicts)

    if args.json:
        formatting.print_json(
            {
                "bundle": printable(args.bundle),
                "changed": changed,
                "verdicts": [verdict.as_json() for verdict in verdicts],
            }
        )
    else:
        print_verdicts(verdicts, read_details(verdicts, bundle))
        if not was_readable:
            print("the verdicts replace a verdicts.json that could not be read")
        elif changed:
            print("the verdicts differ from the old ones in the bundle")
    return formatting.exit_code(verdicts)
