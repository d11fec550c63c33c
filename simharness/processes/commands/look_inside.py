"""The options `--exec`, `--export` and `--stacks` of `simharness run`. They write no bundle and give no verdict."""

import argparse
import os
import posixpath
import shutil
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from textwrap import shorten
from typing import Final

from simharness.cli import arguments, progress
from simharness.cli.commands.run_command import load_files
from simharness.cli.exit_codes import PASSED
from simharness.cli.stdio import print_error
from simharness.processes.commands.peer_shell import PeerShell, require_process
from simharness.processes.executable.stopped_run import StoppedRun, find_program, stopped_run
from simharness.processes.report.program_report import failure_title
from simharness.processes.shared.service_events import TEST_REJECTED
from simharness.processes.tracer.shared.protocol import DiskEntry
from simharness.simulator.bundle.files import write_directory
from simharness.simulator.engine.execution import Limits
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import UsageError
from simharness.support.run_context.progress import listening
from simharness.support.safe_repr import counted, printable
from simharness.support.secret_sources import known_secrets
from simharness.support.units import NS_PER_MS, seconds

_OPTIONS: Final = ("exec", "export", "stacks")
_MAX_TITLE_CHARS: Final = 200
_USELESS_OPTIONS: Final = (
    *("program", "peers", "seconds", "output", "debug", "trace_calls"),
    *("out", "keep_partial", "page", "json"),
)


def look_inside(args: argparse.Namespace, kinds: Kinds) -> int:
    """Carry out the one option that is given, and return the exit code."""
    name, *others = [name for name in _OPTIONS if getattr(args, name) is not None]
    option = f"--{name}"
    if others:
        raise UsageError(f"--{others[0]}", f"cannot be combined with {option}; run them one after the other")
    arguments.refuse_with(args, option, *_USELESS_OPTIONS)
    if len(args.files) != 1:
        raise UsageError("FILE", f"{option} needs one scenario file")
    (loaded,) = load_files(args, kinds, is_quiet=True)
    scenario = loaded.scenario
    for note in loaded.changed_inputs():
        print_error(f"({note})")
    peer = args.export[0] if args.export else getattr(args, name)
    require_process(scenario, peer, option)
    if args.export:
        return _export(args, scenario, kinds, peer, Path(args.export[1]))
    if args.stacks:
        with _replay(args, scenario, kinds) as run:
            return _print_stacks(run, peer)

    arguments.require_utf8(args.words, "--exec", "the command")
    program = find_program(scenario, peer, args.words[0]) if args.words else None
    if args.words and program is None:
        raise UsageError(
            "--exec", f"the command {args.words[0]!r} is not installed. For a shell line, use `sh -c LINE`"
        )
    with _replay(args, scenario, kinds) as run:
        shell = PeerShell(run, scenario, peer)
        return shell.interact() if program is None else shell.run([program, *args.words[1:]])


@contextmanager
def _replay(args: argparse.Namespace, scenario: Scenario, kinds: Kinds) -> Iterator[StoppedRun]:
    if args.at is not None and args.at > scenario.duration_ns:
        raise UsageError("--at", f"the run lasts at most {seconds(scenario.duration_ns)}")
    progress.show_status(f"replaying up to {'the end' if args.at is None else seconds(args.at)}")
    limits = Limits(args.max_dispatches, args.max_pending)
    with ExitStack() as stack:
        with listening(progress.step_of_run):
            run = stack.enter_context(stopped_run(scenario, kinds, args.at, limits))
        progress.show_status("")
        if args.at is not None and args.at > run.now_ns + NS_PER_MS:  # reports round their times
            raise UsageError("--at", f"is too late; leave it out for the last moment. Here {_describe_end(run)}")
        if args.at is None:
            print_error(f"({_describe_end(run)})")
        yield run


def _describe_end(run: StoppedRun) -> str:
    """Say how the run has ended. After a change of the code, that may not be the saved failure."""
    text = f"the run ends at {seconds(run.now_ns)}"
    for record in run.sink.records:
        if isinstance(record, EventRecord) and record.event["kind"] == PROGRAM_FAILED:
            title = shorten(known_secrets().mask(failure_title(record.event)), _MAX_TITLE_CHARS)
            return f"{text}. {record.host_id} fails: {title}"
        if isinstance(record, EventRecord) and record.event["kind"] == TEST_REJECTED:
            return known_secrets().mask(f"{text} without a verdict: {record.event['cause']}. {record.event['reason']}")
    return text


def _print_stacks(run: StoppedRun, peer: str) -> int:
    dumps = run.stacks(peer)
    if not dumps:
        raise UsageError("--stacks", f"{peer} has no process at {seconds(run.now_ns)}. Choose another time with --at")
    for dump in dumps:
        remark = "" if dump.runtime else ", which gives no stacks. These are the system calls of its threads"
        print(f"{peer} at {seconds(run.now_ns)}, process {dump.process}{remark}:\n{dump.text}")
    return PASSED


def _export(args: argparse.Namespace, scenario: Scenario, kinds: Kinds, peer: str, folder: Path) -> int:
    def require_new(path: Path) -> None:
        if os.path.lexists(path):
            raise UsageError("--export", f"{printable(str(path))} exists; name a new directory")

    with write_directory(folder, require_new) as temporary, _replay(args, scenario, kinds) as run:
        file_count = _copy_entries(run.files(peer), temporary)
        start = folder / run.working_directory(peer).lstrip("/")
    print(f"exported     {counted(file_count, 'file')} of {peer} at {seconds(run.now_ns)} to {printable(str(folder))}")
    if start.exists():
        print(f"note         its working directory is {printable(str(start))}")
    return PASSED


def _copy_entries(entries: Sequence[DiskEntry], root: Path) -> int:
    """Copy files to the paths that the peer knows them by, below `root`. Return their number. Pipes and sockets are left out."""
    links: dict[str, str] = {}
    file_count = 0
    for entry in entries:
        path = os.fsdecode(entry.path)
        real = Path(os.fsdecode(entry.real))
        copy = root / path.lstrip("/")
        mode = real.lstat().st_mode
        (copy if stat.S_ISDIR(mode) else copy.parent).mkdir(parents=True, exist_ok=True)
        if stat.S_ISLNK(mode):
            links[path] = os.readlink(real)  # noqa: PTH115  # `Path` would normalise the target
        elif stat.S_ISDIR(mode):
            copy.chmod(mode & 0o777 | stat.S_IRWXU)  # PostgreSQL refuses a directory that others can read
        elif stat.S_ISREG(mode):
            real.chmod(mode | stat.S_IRUSR)
            shutil.copyfile(real, copy)
            copy.chmod(mode & 0o777 | stat.S_IRUSR)
            os.utime(copy, ns=(entry.modified_ns, entry.modified_ns))
            file_count += 1
    for path, target in links.items():  # last, so that nothing is written through a link
        is_exported = target.startswith("/") and os.path.lexists(root / posixpath.normpath(target).lstrip("/"))
        with suppress(FileExistsError):
            root.joinpath(path.lstrip("/")).symlink_to(
                posixpath.relpath(target, posixpath.dirname(path)) if is_exported else target
            )
    return file_count
