"""Runs the `setup` commands of a peer under the tracer, and caches the disk after each step.

Each step starts from the saved disk and the end time of the one before, even if that has just run. Keeping the live disk would
save a copy, but its inode numbers differ, so the result would depend on which steps were cached.

The tracer cannot see which variables a command reads, so a step depends on all settings of its peer. A *base step*, such as
`initdb`, does not get those settings. So an edit of them cannot change its result, and all systems of a project share it.
"""

import os
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from textwrap import shorten
from typing import Any, Final

from msgspec.structs import replace

from simharness.processes.executable.command import file_digest, image_of
from simharness.processes.executable.set_up_cache import SetupResult, cached_step, digest_of
from simharness.processes.executable.tracer_process import tracer
from simharness.processes.shared.process_protocol import TurnEnd, TurnStart
from simharness.processes.tracer.shared import site_hook
from simharness.processes.tracer.shared.input_recorder import with_own_changes
from simharness.processes.tracer.shared.protocol import HOME, AskPaths, Boot, Image, Inputs, Stop, Turn
from simharness.simulator.process_formats.program_events import DIRECTORY_ADVICE, PROGRAM_FAILED, program_output
from simharness.simulator.scenario_files.env_files import slow_digest, variables_of
from simharness.support import own_package
from simharness.support.errors import OutsideError
from simharness.support.run_context.progress import announce
from simharness.support.safe_repr import printable

_START_NS: Final = -3_600 * 1_000_000_000
_LIMIT_NS: Final = -120 * 1_000_000_000
"""Set-up begins an hour before the run, so the dates that it writes are in the past."""
_UPTIME_NS: Final = 10 * 1_000_000_000
_MAX_COMMAND_CHARS: Final = 100
_BASE_PEER: Final = "setup"
_BASE_VARIABLES: Final = re.compile(
    r"PATH|HOME|USER|TMPDIR|TZ|TZDIR|LANG|LANGUAGE|LOCPATH|PYTHON(?!PATH)\w+|LC_\w+|LD_(LIBRARY_PATH|PRELOAD)"
)


class _Owner:
    """Keeps a disk of the tracer."""


def image_after(peer: str, config: Mapping[str, Any], boot_for: Callable[[Sequence[str]], Boot]) -> Image:
    """Return the image that the commands of `setup` make of the first image. `boot_for` describes the start of a command.

    Raises:
        OutsideError: If a command fails.
    """
    boots = [_cold(boot_for(command)) for command in config["setup"]]
    base_steps, files = config.get("base_steps") or 0, boots[0].image
    # The cache uses a fast hash, so it gets neither the values of an `env_file` nor that file itself.
    env_files = [file["path"] for file in config.get("env_files", ())]
    secret = [name for name in variables_of(config) if name not in config["env"]]

    def make(index: int, boot: Boot, before: SetupResult, result: Path, changed: str) -> tuple[Inputs, int]:
        reason = f" again, because {printable(changed)} has changed" if changed else ""
        announce(f"setting up {peer}{reason}, step {index + 1} of {len(boots)}: {_title(boot.command)}")
        start = replace(boot, image=before.image, seed=index, now_ns=before.end_ns, boot_ns=_START_NS - _UPTIME_NS)
        inputs, end_ns = _run(f"setup[{index}] of {peer}", start, result)
        hidden = [os.fsencode(os.path.realpath(path)) for path in env_files if index >= base_steps]
        stamps = {
            path: stamp for path, stamp in inputs.stamps.items() if not hidden or os.path.realpath(path) not in hidden
        }
        return with_own_changes(Inputs(stamps, inputs.listings), boot.template.writable), end_ns

    key, step = "", SetupResult(image_of({}), _START_NS, _simulator_digest())
    for index, boot in enumerate(map(_without_peer, boots[:base_steps])):
        key = digest_of((key, _settings(boot, ())))
        step = cached_step(key, step.version, partial(make, index, boot, step))
    key = digest_of((key, sorted(config["files"].items()), env_files))
    version = digest_of((step.version, files.digest, [slow_digest(path) for path in env_files]))
    image = replace(
        step.image, copies=step.image.copies + files.copies, digest=digest_of((step.image.digest, files.digest))
    )
    step = SetupResult(image, step.end_ns, version)
    for index, boot in enumerate(boots[base_steps:], base_steps):
        key = digest_of((key, _settings(boot, secret)))
        step = cached_step(key, step.version, partial(make, index, boot, step))
    return step.image


def _settings(boot: Boot, secret: Sequence[str]) -> object:
    """Return the parts of a start that may change its result."""
    env, template = [item for item in boot.env.items() if item[0] not in secret], boot.template
    paths = (boot.mounts, boot.directory, template.working_directory, template.visible, template.writable)
    return boot.command, boot.peer, env, boot.tolerate, boot.thread_order, paths


def _without_peer(boot: Boot) -> Boot:
    """Return the start of a base step."""
    return replace(
        boot,
        peer=_BASE_PEER,
        peers=(_BASE_PEER,),
        env={name: value for name, value in boot.env.items() if _BASE_VARIABLES.fullmatch(name)},
        mounts=(HOME,),
        directory="",
        template=replace(boot.template, working_directory=HOME, writable=()),
        thread_order="first",
    )


def _cold(boot: Boot) -> Boot:
    """Return a start without shared imports. The machine would not see which files they read."""
    # Coverage is not measured, because it would depend on whether the result is cached.
    template = replace(boot.template, imports=None, measured_packages=None)
    return replace(
        boot, python=None, template=template, site_hook=site_hook.describe(explains_listings=True), records_inputs=True
    )


def _title(command: Sequence[str]) -> str:
    """Return a command as the user wrote it. A shell script is known by its first line, which may be a comment."""
    name = Path(command[0]).name
    is_script = (name, *command[1:2]) == ("sh", "-c") and len(command) > 2  # noqa: PLR2004  # the script is the third word
    text = command[2].strip().partition("\n")[0].removeprefix("# ") if is_script else shlex.join((name, *command[1:]))
    return shorten(text, _MAX_COMMAND_CHARS, placeholder=" ...")


@cache
def _simulator_digest() -> str:
    """Return a digest of the code that runs processes. Another version may leave other bytes."""
    return digest_of([file_digest(str(path)) for path in sorted(Path(own_package.PROCESSES).rglob("*.py"))])


def _run(name: str, boot: Boot, result: Path) -> tuple[Inputs, int]:
    """Run a command, and copy its disk to `result`. Return what it has looked at, and the time of its end."""
    process, owner = tracer(), _Owner()
    disk, now_ns, inputs = process.new_disk(owner), boot.now_ns, None
    reply, events = process.ask(replace(boot, disk=disk)), []
    end = reply.end or TurnEnd([], [], None)
    while not (end.ended or end.error or end.escaped or reply.stuck) and now_ns < _LIMIT_NS:
        reply = process.ask(Turn(disk, TurnStart(now_ns, now_ns), asks_before_changes=False))
        end = reply.end or TurnEnd([], [], None)
        events += end.events
        now_ns = now_ns if end.ended else _LIMIT_NS if end.wake_ns is None else end.wake_ns
    failures = [program_output(event) for event in events if event["kind"] == PROGRAM_FAILED]
    problem = end.error or end.escaped or (failures[0] if failures else "" if end.ended else "it does not end")
    if process.stop.alive:
        inputs = process.ask(AskPaths(disk)).inputs
        stopped = process.ask(Stop(disk, "" if problem else str(result))).end
        problem = problem or (stopped.error if stopped else "")
    if problem or inputs is None:
        message = f"{name} has failed: {_title(boot.command)}\n{problem}"
        message += f"\n({DIRECTORY_ADVICE})" if failures and not boot.directory else ""
        raise OutsideError("\n".join(map(printable, message.splitlines())))
    return inputs, now_ns
