"""`simharness swim render`: write the summary and tables that production's post-processor makes of a run."""

import argparse
from pathlib import Path

from simharness.cli import formatting
from simharness.cli.exit_codes import PASSED
from simharness.support.safe_repr import printable
from simharness.systems.swim.production_format.open_run import open_capture
from simharness.systems.swim.summary.write_summary import render


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("source", metavar="SOURCE", help="bundle, or production archive (packed or unpacked)")
    parser.add_argument("--out", required=True, metavar="DIR", help="output directory")
    parser.add_argument(
        "--node", metavar="LABEL", action="append", default=[], help="write only this node's timelines (repeatable)"
    )


def run(args: argparse.Namespace) -> int:
    """Read a bundle or an archive, write its summary and tables, and print the record types that the schema does not know."""
    capture = open_capture(Path(args.source))
    rendered = render(capture, Path(args.out), args.node)
    directory = printable(str(rendered.directory))
    if args.json:
        unknown = dict(capture.unknown_types)
        formatting.print_json(
            {"source": printable(args.source), "out": directory, "files": rendered.files, "unknown": unknown}
        )
        return PASSED
    print(f"rendered     {directory}  {formatting.count(len(rendered.files), 'file')}")
    for name, count in capture.unknown_types.items():
        print(f"unknown      {printable(name)} x {count}: not a type of production's schema, passed through")
    return PASSED
