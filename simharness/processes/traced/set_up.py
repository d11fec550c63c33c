"""Runs the `setup` commands of a peer once, under the tracer, and keeps the disk that they leave."""

import hashlib
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from textwrap import shorten
from typing import Any, Final

import msgspec

from simharness.model.errors import InputError
from simharness.model.program_events import PROGRAM_FAILED, program_output
from simharness.model.progress import announce
from simharness.processes.host.process_protocol import TurnEnd, TurnStart
from simharness.processes.traced.command import digest_of_version, file_digest, image_of
from simharness.processes.traced.peer_disk import saved_image
from simharness.processes.traced.protocol import AskPaths, Boot, Image, Stop, Turn
from simharness.processes.traced.tracer_process import tracer

_CACHE: Final = Path(".simharness", "setup")
_START_NS: Final = -3_600 * 1_000_000_000
_LIMIT_NS: Final = -120 * 1_000_000_000
"""Set-up begins an hour before the run, so the dates that it writes are in the past."""
_UPTIME_NS: Final = 10 * 1_000_000_000
_MAX_COMMAND_CHARS: Final = 100


class _Owner:
    """Keeps a disk of the tracer."""


def image_after(peer: str, config: Mapping[str, Any], boot_for: Callable[[Sequence[str]], Boot]) -> Image:
    """Return the image that the commands of `setup` make of the first image. `boot_for` describes the start of a command.

    The result is kept in `.simharness/setup`. It is used again while the commands, their settings, and each real file that they
    have looked at are the same.

    Raises:
        InputError: If a command fails.
    """
    boots = [_cold(boot_for(command)) for command in config["setup"]]
    inputs = [(boot.command, boot.env, boot.tolerate, boot.thread_order, boot.image.digest) for boot in boots]
    key = _digest((_tracer_digest(), inputs))
    index = (_CACHE / f"{key[:24]}.json").absolute()
    with suppress(OSError, msgspec.DecodeError):
        return _image_in(_directory_for(key, msgspec.json.decode(index.read_bytes(), type=list[str])))
    index.parent.mkdir(parents=True, exist_ok=True)
    scratch = Path(tempfile.mkdtemp(dir=index.parent))
    try:
        paths = _run(peer, boots, scratch / "disk")
        directory = _directory_for(key, paths)
        # The digest is in an event. So it is that of the content: the inputs have paths, which differ between pytest and `run`.
        (scratch / "disk" / "digest").write_text(image_of({"/": str(scratch / "disk" / "files")}).digest, "ascii")
        try:
            (scratch / "disk").rename(directory)
        except OSError:
            if not directory.is_dir():  # else another process has made the same meanwhile
                raise
        (scratch / "index").write_bytes(msgspec.json.encode(paths))
        (scratch / "index").replace(index)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
        announce("")
    return _image_in(directory)


def _cold(boot: Boot) -> Boot:
    """Return a start without shared imports. The machine would not see which files they read."""
    # Coverage is not measured, because it would depend on whether the result is cached.
    template = msgspec.structs.replace(boot.template, imports=None, measured_packages=None)
    return msgspec.structs.replace(boot, python=None, template=template)


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()


def _directory_for(key: str, paths: list[str]) -> Path:
    """Return the place of the result that belongs to these real files, as they are now."""
    return (_CACHE / _digest((key, [_content(path) for path in paths]))[:24]).absolute()


def _image_in(directory: Path) -> Image:
    return saved_image(directory, (directory / "digest").read_text("ascii"))


def _content(path: str) -> object:
    """Return what a guest can learn of a path. Hidden names and caches come and go, and no set-up depends on them."""
    try:
        if path.endswith("/"):
            return [name for name in sorted(os.listdir(path)) if not name.startswith((".", "__pycache__"))]  # noqa: PTH208  # names
        status = os.stat(path)  # noqa: PTH116  # this runs for thousands of paths in each example
        return digest_of_version(path, status.st_size, status.st_ctime_ns) if stat.S_ISREG(status.st_mode) else True
    except OSError:
        return False


@cache
def _tracer_digest() -> list[str]:
    """Return the digests of the tracer's code. Another version may leave other bytes."""
    return [file_digest(str(path)) for path in sorted(Path(__file__).parent.rglob("*.py"))]


def _run(peer: str, boots: list[Boot], result: Path) -> list[str]:
    """Run the commands, and copy their disk to `result`. Return the real paths that they have looked at."""
    paths: set[str] = set()
    process, owner = tracer(), _Owner()
    disk, now_ns = process.new_disk(owner), _START_NS
    for index, boot in enumerate(boots):
        words = shorten(
            " ".join((Path(boot.command[0]).name, *boot.command[1:])), _MAX_COMMAND_CHARS, placeholder=" ..."
        )
        announce(f"setting up {peer}, step {index + 1} of {len(boots)}: {words}")
        start = msgspec.structs.replace(boot, disk=disk, seed=index, now_ns=now_ns, boot_ns=_START_NS - _UPTIME_NS)
        reply, events = process.ask(start), []
        end = reply.end or TurnEnd([], [], None)
        while not (end.ended or end.error or end.escaped or reply.stuck) and now_ns < _LIMIT_NS:
            reply = process.ask(Turn(disk, TurnStart(now_ns, now_ns), asks_before_changes=False))
            end = reply.end or TurnEnd([], [], None)
            events += end.events
            now_ns = now_ns if end.ended else _LIMIT_NS if end.wake_ns is None else end.wake_ns
        failures = [program_output(event) for event in events if event["kind"] == PROGRAM_FAILED]
        problem = end.error or end.escaped or (failures[0] if failures else "" if end.ended else "it does not end")
        if process.stop.alive:
            paths.update(process.ask(AskPaths(disk)).real_paths)
            process.ask(Stop(disk, str(result) if not problem and index == len(boots) - 1 else ""))
        if problem:
            raise InputError(file=" ".join(boot.command), field=f"setup[{index}]", rule=problem)
    return sorted(path for path in paths if "/__pycache__" not in path and path.isprintable())
