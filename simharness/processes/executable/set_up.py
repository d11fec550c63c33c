"""Run a peer's `setup` commands, such as `initdb` and migrations, to produce its initial disk image.

`kind.py` calls `image_after`. Each command (a *step*) runs alone under the tracer, in virtual time,
and `set_up_cache.py` caches the resulting disk. A step always starts from the saved disk and end
time of the previous step. Reusing the live disk would save a copy, but its inode numbers differ, so
the result would depend on which steps were cached.

The tracer cannot see which variables a command reads, so a step's cache key includes its peer's
settings. The leading *base steps* run without most of those settings and without the peer's files.
They therefore survive most changes to the peer, and the systems of a project can share them.
"""

import os
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from textwrap import shorten
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.executable.command import image_of
from simharness.processes.executable.set_up_cache import SetupResult, cached_step, digest_of, private_cache
from simharness.processes.executable.tracer_process import TracerProcess, events_of_interrupted_turn, tracer
from simharness.processes.host.origins import Origins
from simharness.processes.host.sdk_assertions import interpret_sdk_records
from simharness.processes.shared.env_files import slow_digest, variables_of
from simharness.processes.shared.process_protocol import TurnEnd, TurnStart
from simharness.processes.shared.program_events import DIRECTORY_ADVICE, program_output
from simharness.processes.shared.recent_activity import RecentActivity
from simharness.processes.tracer.shared import site_hook
from simharness.processes.tracer.shared.input_recorder import with_own_changes
from simharness.processes.tracer.shared.protocol import HOME, AskPaths, Boot, Image, Inputs, Stop, Turn
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.support import own_package
from simharness.support.errors import OutsideError
from simharness.support.file_digests import file_digest
from simharness.support.run_context.progress import LongStep
from simharness.support.safe_repr import printable
from simharness.support.secret_sources import known_secrets

_PROCESSES: Final = f"{own_package.PACKAGE}processes/"
_START_NS: Final = -3_600 * 1_000_000_000
"""Setup begins an hour before the run, so that the timestamps it writes are in the past."""
_LIMIT_NS: Final = -120 * 1_000_000_000
"""The virtual time by which all steps must have ended."""
_UPTIME_NS: Final = 10 * 1_000_000_000
_MAX_COMMAND_CHARS: Final = 100
_MAX_OUTPUT_CHARS: Final = 100
_BASE_PEER: Final = "setup"
_BASE_VARIABLES: Final = re.compile(
    r"PATH|HOME|USER|TMPDIR|TZ|TZDIR|LANG|LANGUAGE|LOCPATH|PYTHON(?!PATH)\w+|LC_\w+|LD_(LIBRARY_PATH|PRELOAD)"
)
"""The only environment variables that base steps get."""


class _DiskOwner:
    """A token that reserves a disk in the tracer until the token is garbage collected."""


class _Outcome(NamedTuple):
    """How a command has ended."""

    end_ns: int
    problem: str
    """Empty if the command succeeded."""
    has_program_failed: bool
    """Whether the program itself failed, as opposed to hanging or not starting."""


def image_after(peer: str, config: Mapping[str, Any], boot_for: Callable[[Sequence[str]], Boot]) -> Image:
    """Return the disk image after all `setup` commands. `boot_for` builds the request that starts a command.

    Raises:
        OutsideError: If a command fails.
    """
    boots = [_with_input_recording(boot_for(command)) for command in config["setup"]]
    base_steps = config.get("base_steps") or 0
    files = boots[0].image
    # Env files may hold secrets, which could be guessed from the cache's fast hashes. So their
    # contents enter the cache only through `slow_digest`.
    env_files = [file["path"] for file in config.get("env_files", ())]
    secret_names = [name for name in variables_of(config) if name not in config["env"]]

    def run_step(index: int, boot: Boot, before: SetupResult, result: Path, changed: str) -> tuple[Inputs, int]:
        reason = f" again, because {printable(changed)} has changed" if changed else ""
        progress = LongStep(f"setting up {peer}{reason}, step {index + 1} of {len(boots)}", _title(boot.command))
        start = replace(boot, image=before.image, seed=index, now_ns=before.end_ns, boot_ns=_START_NS - _UPTIME_NS)
        inputs, end_ns = _run_command(f"setup[{index}] of {peer}", start, result, progress)
        if env_files and index >= base_steps:
            inputs = _without_files(inputs, env_files)
        return with_own_changes(inputs, boot.template.writable), end_ns

    # The base steps start from an empty disk. Each key includes the keys of the earlier steps.
    key = ""
    step = SetupResult(image_of({}), _START_NS, _simulator_digest())
    for index, boot in enumerate(map(_without_peer, boots[:base_steps])):
        key = digest_of((key, _key_parts(boot, ())))
        step = cached_step(key, step.version, partial(run_step, index, boot, step))

    # Copy the peer's files on top, and run the remaining steps.
    key = digest_of((key, sorted(config["files"].items()), env_files))
    version = digest_of((step.version, files.digest, [slow_digest(path) for path in env_files]))
    image = replace(
        step.image, copies=step.image.copies + files.copies, digest=digest_of((step.image.digest, files.digest))
    )
    step = SetupResult(image, step.end_ns, version)
    cache_directory = None
    if boots[base_steps:] and (env_files or _has_secrets(config)):  # a step may write them to its disk
        cache_directory = private_cache() or tracer().directory / "setup"
        key = digest_of((key, str(Path.cwd())))  # all projects share that cache
    for index, boot in enumerate(boots[base_steps:], base_steps):
        key = digest_of((key, _key_parts(boot, secret_names)))
        step = cached_step(key, step.version, partial(run_step, index, boot, step), cache_directory)
    return step.image


def _has_secrets(config: Mapping[str, Any]) -> bool:
    texts = [*config["env"].values(), *(word for command in config["setup"] for word in command)]
    return any(known_secrets().mask_setting(text) != text for text in texts)


def _without_files(inputs: Inputs, files: Sequence[str]) -> Inputs:
    hidden_paths = [os.fsencode(os.path.realpath(file)) for file in files]
    stamps = {path: stamp for path, stamp in inputs.stamps.items() if os.path.realpath(path) not in hidden_paths}
    return Inputs(stamps, inputs.listings)


def _key_parts(boot: Boot, secret_names: Sequence[str]) -> object:
    """Return the parts of a request that belong in the step's cache key."""
    env = [(name, value) for name, value in boot.env.items() if name not in secret_names]
    template = boot.template
    paths = (boot.mounts, boot.directory, template.working_directory, template.visible, template.writable)
    return boot.command, boot.peer, env, boot.tolerate, boot.thread_order, paths, boot.volumes


def _without_peer(boot: Boot) -> Boot:
    """Strip the peer's name, directories, thread order and most variables from the request for a base step."""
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


def _with_input_recording(boot: Boot) -> Boot:
    """Make a step record the files that it reads. This disables preloading, whose reads would be missed."""
    # Coverage is not measured, because it would depend on whether the result is cached.
    template = replace(boot.template, imports=None, measured_packages=None)
    hook = site_hook.describe(explains_listings=True)
    return replace(boot, python=None, children=(), template=template, site_hook=hook, records_inputs=True)


def _title(command: Sequence[str]) -> str:
    """Return a command as the user wrote it. A shell script is known by its first line, which may be a comment."""
    words = [Path(command[0]).name, *command[1:]]
    match words:
        case ["sh", "-c", script, *_]:
            text = script.strip().partition("\n")[0].removeprefix("# ")
        case _:
            text = shlex.join(words)
    return shorten(text, _MAX_COMMAND_CHARS, placeholder=" ...")


@cache
def _simulator_digest() -> str:
    """Return a digest of our code that runs processes, because another version may produce a different disk."""
    return digest_of([file_digest(str(path)) for path in sorted(Path(_PROCESSES).rglob("*.py"))])


def _run_command(name: str, boot: Boot, result: Path, progress: LongStep) -> tuple[Inputs, int]:
    """Run a command and save its disk to `result`. Return the real files that it accessed, and its end time."""
    process = tracer()
    owner = _DiskOwner()
    disk = process.new_disk(owner)
    boot = replace(boot, disk=disk, volume_disk=process.new_disk(owner), is_setup=True)
    activity = RecentActivity(name)
    try:
        outcome = _run_to_end(process, boot, progress, activity)
    except KeyboardInterrupt as interrupt:
        activity.add(events_of_interrupted_turn(interrupt))
        interrupt.add_note("\n".join(activity.describe()))
        raise

    problem = outcome.problem
    inputs = None
    if process.stop.alive:
        inputs = process.ask(AskPaths(disk)).inputs
        save_to = "" if problem else str(result)
        stopped = process.ask(Stop(disk, save_to)).end
        if stopped and not problem:
            problem = stopped.error
    if problem or inputs is None:
        message = "\n".join([f"{name} has failed: {_title(boot.command)}", problem, *activity.describe(problem)])
        if outcome.has_program_failed and not boot.directory:
            message += f"\n({DIRECTORY_ADVICE})"
        raise OutsideError("\n".join(map(printable, message.splitlines())))
    return inputs, outcome.end_ns


def _last_output_line(events: Sequence[Mapping[str, Any]]) -> str:
    for event in reversed(events):
        if lines := (program_output(event) or "").strip().splitlines():
            return printable(lines[-1][:_MAX_OUTPUT_CHARS])
    return ""


def _run_to_end(process: TracerProcess, boot: Boot, progress: LongStep, activity: RecentActivity) -> _Outcome:
    """Act as a minimal engine: wake the command at each of its timers until it ends or time runs out."""
    empty_turn = TurnEnd(packets=[], events=[], wake_ns=None)
    now_ns = boot.now_ns
    events: list[dict[str, Any]] = []
    origins = Origins(boot.template.project)
    reply = process.ask(boot)
    end = reply.end or empty_turn
    while not (end.ended or end.error or end.escaped or reply.stuck) and now_ns < _LIMIT_NS:
        reply = process.ask(Turn(boot.disk, TurnStart(now_ns, now_ns), asks_before_changes=False))
        end = reply.end or empty_turn
        events += interpret_sdk_records(end.events, origins)
        activity.add(reply.events)
        progress.still_running(_last_output_line(end.events))
        if not end.ended:
            now_ns = _LIMIT_NS if end.wake_ns is None else end.wake_ns

    failures = [program_output(event) for event in events if event["kind"] == PROGRAM_FAILED]
    if end.error or end.escaped:
        problem = end.error or end.escaped
    elif failures:
        problem = failures[0] or ""
    elif reply.stuck:
        problem = f"it does not end, and is stuck in {reply.stuck}"
    elif not end.ended:
        problem = "it does not end"
    else:
        problem = ""
    return _Outcome(now_ns, problem, has_program_failed=bool(failures))
