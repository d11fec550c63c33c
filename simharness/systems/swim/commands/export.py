"""`simharness swim export`: write a bundle in the archive format of production."""

import argparse
from pathlib import Path

from simharness.cli import formatting
from simharness.cli.exit_codes import PASSED
from simharness.support.safe_repr import printable
from simharness.systems.swim.production_format.export import export
from simharness.systems.swim.production_format.open_run import open_bundle


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("bundle", metavar="BUNDLE", help="bundle directory")
    parser.add_argument("--to", required=True, choices=["production"], help="output format")
    parser.add_argument("--out", required=True, metavar="FILE", help="archive to write (.tar.gz)")


def run(args: argparse.Namespace) -> int:
    """Check the bundle's hashes and write the archive."""
    written = export(open_bundle(Path(args.bundle)), Path(args.out))
    archive = printable(str(written.archive))
    if args.json:
        formatting.print_json(written._asdict() | {"archive": archive})
    else:
        print(f"archive      {archive}")
        print(f"sha256       {written.sha256}")
        print(
            f"holds        {written.nodes} nodes, {written.typed} typed and {written.custom} custom events, "
            f"{written.derived} derived ones, {written.snapshots} snapshots"
        )
        for text in written.substitutions:
            print(f"substitutes  {text}")
    return PASSED
