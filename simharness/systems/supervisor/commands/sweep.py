"""`simharness supervisor sweep`: runs seeds until the first violation, and minimises it."""

import argparse
import os
from contextlib import closing, nullcontext
from pathlib import Path

from simharness.bundle.files import check_writable
from simharness.cli import formatting, progress
from simharness.cli.default_paths import SWEEPS
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.cli.seed_options import chosen_seeds
from simharness.model.errors import choose_bugs
from simharness.sweep.resumable import rows_of_seeds
from simharness.sweep.row_file import Row, RowFile
from simharness.systems.supervisor.commands.seed import write_minimised
from simharness.systems.supervisor.sweep import RowForm, Worlds
from simharness.systems.supervisor.world.batch import BUG_NAMES, Task


def run(args: argparse.Namespace) -> int:
    """Run the seeds that the row file does not hold yet."""
    first, last = chosen_seeds(args)
    task = Task(first=first, last=last, bugs=choose_bugs(args.bug, BUG_NAMES))
    worlds = Worlds(None if args.shape == "both" else args.shape, task.switched_off)
    check_writable(SWEEPS.joinpath("x.toml"))
    formatting.print_bugs(() if args.json else task.bugs)
    row = _last_row(args, worlds, first, last)
    report = {"runs": row["seed"] - first + 1, "invariant": row["violated"]}
    if not args.json:
        print(f"{'violation' if row['violated'] else 'clean':<12} {formatting.count(report['runs'], 'run')}")
    if row["violated"]:
        if not args.json:
            print(f"invariant {row['violated']}: {row['message']}", flush=True)
        found = worlds.run(row["seed"], keep=True)
        small = write_minimised(
            found, task, SWEEPS.joinpath(f"supervisor-{found.seed}-{found.trace_hash[:8]}.toml"), quiet=args.json
        )
        report |= {name: small[name] for name in ("file", "size", "replay")}
    if args.json:
        formatting.print_json(report)
    return FAILED if row["violated"] else PASSED


def _last_row(args: argparse.Namespace, worlds: Worlds, first: int, last: int) -> Row:
    """Return the row of the first violation, or else of the last seed."""
    out = nullcontext() if args.out is None else RowFile(Path(args.out), begins="shape", form=RowForm)
    jobs = args.jobs or os.cpu_count() or 1
    with out as file, progress.bar("sweeping", last - first, hidden=args.json) as show:
        rows = rows_of_seeds(first, last, worlds.row_of, jobs, file=file, shared=worlds.fields(), dask=args.dask)
        with closing(rows):
            for done, row in enumerate(rows, 1):
                show(done, f"{done} of {last - first}")
                if row["violated"]:
                    break
    return row
