"""What `simharness watch` adds for executables: it keeps their tracer, so that they start faster after the next edit."""

import argparse
from collections.abc import Iterator
from contextlib import closing, contextmanager

from simharness.cli.commands import watch_command
from simharness.processes.executable.kept_tracer import KeptTracer

add_options = watch_command.add_options


def run(args: argparse.Namespace) -> int:
    """Run the target now and after every change, until Ctrl-C."""
    return watch_command.watch(args, _with_one_tracer())


@contextmanager
def _with_one_tracer() -> Iterator[watch_command.RunModule]:
    with closing(KeptTracer()) as tracer:
        yield tracer.run_module
