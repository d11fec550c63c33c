"""`simharness eval`: judge a bundle again."""

import argparse
from typing import Any

from simharness.cli import formatting
from simharness.simulator.bundle.reader import Bundle, open_checked
from simharness.simulator.checks.post_run import write_verdicts
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("bundle", metavar="BUNDLE", help="bundle directory")


def run(args: argparse.Namespace) -> int:
    """Check the bundle's hashes, evaluate its assertions, rewrite `verdicts.json`."""
    bundle = open_checked(args.bundle)
    before, readable = _old_verdicts(bundle)
    verdicts = write_verdicts(bundle)
    changed = not readable or (before is not None and before != bundle.verdicts)
    if args.json:
        formatting.print_json(
            {
                "bundle": printable(args.bundle),
                "changed": changed,
                "verdicts": [verdict.as_json() for verdict in verdicts],
            }
        )
    else:
        formatting.print_verdicts(verdicts, formatting.quotes(verdicts, bundle))
        if not readable:
            print("the verdicts replace a verdicts.json that could not be read")
        elif changed:
            print("the verdicts differ from the old ones in the bundle")
    return formatting.exit_code(verdicts)


def _old_verdicts(bundle: Bundle) -> tuple[list[dict[str, Any]] | None, bool]:
    """Return the old verdicts of the bundle, if any, and whether they are readable. They are replaced in either case."""
    try:
        return bundle.verdicts, True
    except InputError:
        return None, False
