"""The engine's side of one running Python program.

`ProcessHost` decides when the program gets a *turn*, in which it runs until all its threads wait.
`ProgramHost` supplies the process: it forks one from a *template* with preloaded modules, and
exchanges one message pair per turn with `guest/turns.py`. It aborts the run if the process hangs,
crashes, or *escapes* by making a call that would affect the real machine.

If an import of the template turns out to be stale (`processes/guest/stale_imports.py`), the host
repeats the first turn in a new process, which imports everything itself.
"""

import os
import re
import select
import shutil
import signal
import tempfile
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import copy
from pathlib import Path
from typing import Any, Final, NoReturn

import msgspec

from simharness.processes.containment.permissions import project_directories
from simharness.processes.containment.write_access import EscapeError, describe_escape
from simharness.processes.disk.corruption import corrupt_file
from simharness.processes.disk.disk_calls import BeforeChange, ProgramDisk
from simharness.processes.host import measured_coverage
from simharness.processes.host.boots import Boots
from simharness.processes.host.process_host import ESCAPED, ProcessHost
from simharness.processes.program.template_process import ProgramProcess, TemplateProcess
from simharness.processes.shared.env_files import variables_of
from simharness.processes.shared.log_files import log_ends
from simharness.processes.shared.outside import require_space, signal_error
from simharness.processes.shared.process_protocol import DisconnectedError, ProgramStart, StackDump, TurnEnd, TurnStart
from simharness.processes.shared.program_events import PROGRAM_FILES_UNSEEN, PROGRAM_KIND, data_lost_event
from simharness.processes.shared.stack_dump import location_in, with_tasks
from simharness.processes.shared.sync_times import SyncTimes
from simharness.simulator.disk.interface import Disk
from simharness.simulator.hosts.external import SHARES_IMPORTS, STALE_IMPORT
from simharness.simulator.hosts.host import HostContext
from simharness.support.errors import InputError
from simharness.support.project import project_packages
from simharness.support.safe_repr import printable

_decode_turn_end = msgspec.msgpack.Decoder(TurnEnd).decode
_TERMINATION_SIGNALS: Final = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
"""Signals that do not indicate a crash: a bug in the program never makes the kernel raise them."""
_ADDRESS: Final = re.compile(r"0x[0-9a-f]{8,}")
"""Masks more than `mask_addresses`, which would need the heaps of the processes that wrote a log file."""
_DUMP_START_MS: Final = 5_000
_DUMP_SILENCE_MS: Final = 300
"""How long to wait for a dump of stack traces, and for each further part of it. A dump has no end marker."""


class PeerFiles:
    """A peer's real working directory and machine state. Both survive restarts of the program.

    Args:
        template: Provides the temporary directory in which the peer's directory is created.
        disk: The peer's simulated disk. The files are deleted when it is garbage collected.
    """

    def __init__(self, template: TemplateProcess, disk: Disk) -> None:
        self._template = template  # keeps the template alive as long as this object
        root = Path(tempfile.mkdtemp(prefix="peer-", dir=template.directory))
        weakref.finalize(disk, shutil.rmtree, root, ignore_errors=True)
        self.directory = root / "files"
        scratch = root / "scratch"
        for directory in (self.directory, scratch):
            directory.mkdir()
            directory.chmod(0o755)  # whatever the umask of the shell is
        self.disk = ProgramDisk(self.directory, scratch)
        self.boots = Boots(disk)
        self.early_damage: tuple[int, list[dict[str, Any]]] | None = None
        """Set if a user has looked at the files of the dead peer: the number of corruptions applied, and the events."""


class ProgramHost(ProcessHost):
    """One process of a program, from `start` to `close`.

    The base class calls `_launch` once, `_exchange` for each turn, and finally `close`. In between,
    `_process` is set and registered with the template's system call monitor.

    We also share these members with the base class:

    - `boots` tells us what happened to the machine before this process.
    - `_disk_faults` and `_watched_sites` tell us whether faults are aimed at file operations.
    - We set `is_running`, and `_power_loss` if the power failed during a turn.
    - `_abort` returns the exception that ends the whole run.
    """

    kind_tag = PROGRAM_KIND

    def __init__(self, context: HostContext, template: TemplateProcess, files: PeerFiles) -> None:
        super().__init__(context, files.boots, context.config["entry"])
        self._template = template
        self._files = files
        self._process: ProgramProcess | None = None
        self._start: ProgramStart
        self._is_first_turn = True
        self._has_unseen_files = False
        """Whether `PROGRAM_FILES_UNSEEN` has been recorded for this process."""
        self._sync_times = SyncTimes(record=lambda *_, **__: None)
        """Tells the monitor whether the disk is slow. The process records the delays."""

    def _launch(self, now_ns: int, boot_ns: int, seed: int) -> list[dict[str, Any]]:
        """Fork the process and tell it what to run. Return the events to record first."""
        events = self._recover_disk()
        context = self.context
        config = context.config
        writable = (str(self._files.directory), *self._template.paths)
        project = project_directories(config)
        self._start = ProgramStart(
            peer=self.id,
            peers=tuple(peer.id for peer in context.peers),
            entry=config["entry"],
            args=tuple(config["args"]),
            env=variables_of(config),
            directory=str(self._files.directory),
            seed=seed,
            thread_order=config["thread_order"],
            tolerate=tuple(config["tolerate"]),
            outage_errors=tuple(config.get("outage_errors") or ()),
            project_packages=project_packages(),
            instance=context.instance,
            now_ns=now_ns,
            boot_ns=boot_ns,
            writable=writable,
            project=project,
            python_path=tuple(map(os.path.abspath, config["python_path"])),
            debug_at_ns=self._debug_at_ns(),
            forwarded_ports=config.get("forwarded_ports", {}),
        )
        self._fork()
        return events

    def _fork(self) -> None:
        start = self._start
        self._process = self._template.fork(self.context.config["turn_seconds"])
        self.is_running = True
        self._template.monitor.allow(self._process.pid, start.writable, self._files.disk, start.project)
        with suppress(DisconnectedError):  # the first turn will report why the process died
            self._process.channel.send(start)

    def _start_without_imports(self, process: ProgramProcess, message: str, now_ns: int) -> None:
        """Replace a process that has a stale import. Abort the run if the process has already had an effect."""
        monitor = self._template.monitor
        if monitor.is_active:
            has_changed_files = monitor.programs[process.pid].has_changed_files
        else:
            has_changed_files = bool(self.context.config["writable"] or sorted(self._files.directory.iterdir()))
        if has_changed_files or not self._is_first_turn:
            raise self._abort(STALE_IMPORT, f"{message}, or give the peer `{SHARES_IMPORTS} = false`", now_ns)
        self._process = None
        self._template.kill(process)
        self._template = self._template.without_imports()
        self._fork()

    def _recover_disk(self) -> list[dict[str, Any]]:
        """Apply a preceding power cut, corruption or reboot to the files. Return the events that list the damage."""
        early_damage = self._files.early_damage
        self._files.early_damage = None
        corruption_count, events = early_damage or (0, [])
        power_cut = None if early_damage else self.boots.power_cut
        disk_log = self._files.disk.log
        if power_cut is not None:
            losses = disk_log.lose_power(
                power_cut.kept_ppm, lambda bound: power_cut.rng.u64() % bound, keeps_names=power_cut.keeps_names
            )
            if losses:
                events.append(data_lost_event(losses))
        damages = [corrupt_file(self._files.directory, fault) for fault in self.boots.corruptions[corruption_count:]]
        events += [damage.event() for damage in damages if damage]
        if self.boots.is_rebooted:
            disk_log.restart()
        return events

    def directory(self, *, is_dead: bool) -> Path:
        """Return the real directory of the peer's files. If the peer is dead, they get the damage of its next start now."""
        if is_dead:
            files = copy(self._files)
            files.boots = copy(files.boots)
            context = msgspec.structs.replace(self.context, instance=self.context.instance + 1)
            successor = ProgramHost(context, self._template, files)
            self._files.early_damage = (len(successor.boots.corruptions), successor._recover_disk())
        return self._files.directory

    def log_files(self) -> Mapping[str, Sequence[str]]:
        """Return the last lines of the files that seem to be logs, without what differs between runs."""
        root = self._files.directory
        files = [(f"./{printable(str(file.relative_to(root)))}", file) for file in sorted(root.rglob("*"))]
        return {
            path: [_ADDRESS.sub("0x...", line.replace(str(root), ".")) for line in lines]
            for path, lines in log_ends(files).items()
        }

    def dump_stacks(self) -> Sequence[StackDump]:
        """Return the stacks of the program's threads, and where its tasks wait."""
        if self._process is None or self._ended:
            return ()
        self._template.dump_stacks(self._process)
        dump = _read_dump(self._process)
        return [StackDump(self._name, "python", with_tasks(dump, self._waiting_places(self._now_ns)))]

    def close(self) -> None:
        """Kill the process, after checking that no background thread of a C library has escaped."""
        self._explain_interrupt()
        process = self._process
        self._process = None
        self.is_running = False
        if process is None:
            return
        try:
            if not self._is_aborted:
                self._template.monitor.settle(process.pid)
        except EscapeError as escape:
            detail = describe_escape(escape.call, " in a thread of a C library", escape.objection)
            raise self._abort(ESCAPED, detail, self._now_ns) from None
        finally:
            self._template.kill(process)

    def _exchange(self, turn: TurnStart, before_change: BeforeChange | None) -> TurnEnd:
        """Run one turn. `before_change` is called before each file change, and may inject a fault."""
        assert self._process is not None
        now_ns = turn.now_ns
        self._files.disk.before_change = before_change
        monitored = self._template.monitor.programs[self._process.pid]
        self._sync_times.begin_turn(turn)
        monitored.is_disk_slow = self._sync_times.delay_ns > 0
        try:
            self._process.channel.send(turn)
            end = self._receive_turn_end()
        except BlockingIOError:  # `turn_seconds` of real time have passed
            detail = _describe_stuck(self._template, self._process, self.context.config["turn_seconds"])
            raise self._abort("program-does-not-wait", detail, now_ns) from None
        except EscapeError as escape:
            detail = describe_escape(escape.call, _read_location(self._process), escape.objection)
            raise self._abort(ESCAPED, detail, now_ns) from None
        except DisconnectedError:
            self._raise_for_dead_process(self._process, now_ns)
        finally:
            self._files.disk.before_change = None  # threads of C libraries run between turns, in real time
        if end.stale_import:
            self._start_without_imports(self._process, end.stale_import, now_ns)
            return self._exchange(turn, before_change)
        self._is_first_turn = False
        monitored.end_turn(end.syncing_threads)
        require_space(self._template.directory)
        if end.opened:
            end.opened = self._without_private_paths(end.opened)
        measured_coverage.store(end.arcs)
        if not self._template.monitor.is_active:
            self._report_unseen_disk(end, is_checked=before_change is not None)
        # Record refused file changes first, since their errors may have ended the program in this turn.
        end.events[:0] = [refusal.event() for refusal in monitored.refusals]
        monitored.refusals.clear()
        self._power_loss = monitored.power_loss
        return end

    def _raise_for_dead_process(self, process: ProgramProcess, now_ns: int) -> NoReturn:
        """Report why the process died: the real disk is full, it was killed from outside, or it crashed."""
        require_space(self._template.directory)  # on a full disk, writing to a mapped file raises SIGBUS
        signum = self._template.fatal_signal(process)
        own_signals = self._template.monitor.programs[process.pid].own_signals
        if signum in _TERMINATION_SIGNALS and signum not in own_signals:
            raise signal_error(f"the process of {self.id}", signum) from None
        detail = "its process has crashed; a C extension may have failed. Its last output is on standard error"
        raise self._abort("program-crashed", detail, now_ns) from None

    def _without_private_paths(self, opened_paths: list[bytes]) -> list[bytes]:
        """Drop our temporary files, which would pass for sources if TMPDIR is inside the project.

        Paths that `redirect_bytecode` has moved are first mapped back to their original location.
        """
        bytecode_prefix = os.fsencode(f"{self._template.bytecode}/")
        private_prefix = os.fsencode(self._template.directory)
        paths = [path.removeprefix(bytecode_prefix) for path in opened_paths]
        return [path for path in paths if not path.startswith(private_prefix)]

    def _report_unseen_disk(self, end: TurnEnd, *, is_checked: bool) -> None:
        """Handle a system without seccomp notifications, on which file changes cannot be intercepted.

        Reject disk faults and `power_loss`. If a service test wants to crash the program at file
        operations, record once that it cannot. `is_checked` says if this turn needed interception.
        """
        config = self.context.config
        # The default faults include `disk_crash`, which means nothing to a program without files.
        has_files = is_checked and bool(sorted(self._files.directory.iterdir()))
        if has_files and self._watched_sites and not self._has_unseen_files:
            self._has_unseen_files = True
            end.events.append({"kind": PROGRAM_FILES_UNSEEN})
        if config["power_loss"] or self.boots.power_cut or (has_files and self._disk_faults):
            rule = "needs Linux seccomp notifications, which are missing here. Use a Linux virtual machine, or leave it out"
            raise InputError(
                file=config["entry"], field="power_loss" if config["power_loss"] else "(disk fault)", rule=rule
            )

    def _receive_turn_end(self) -> TurnEnd:
        """Wait for the end of the turn, serving debugger requests. An open debugger suspends the timeout."""
        assert self._process is not None
        channel = self._process.channel
        is_debugged = False
        while True:
            try:
                self._template.monitor.wait(self._process.pid, channel.descriptor, self.context.config["turn_seconds"])
                end = _decode_turn_end(channel.receive())
            except BlockingIOError:
                if is_debugged:
                    continue
                raise
            if end.debugger is None:
                return end
            answer = self._answer_debugger(end.debugger)
            is_debugged = answer.is_open
            channel.send(answer)


def _describe_stuck(template: TemplateProcess, process: ProgramProcess, seconds: int) -> str:
    """Describe where a process is stuck after running for `seconds` of real time without waiting."""
    template.dump_stacks(process)
    return (
        f"the program has not waited for {seconds} s of wall time{_read_location(process)}. It computes without end, "
        "or a C library waits there for the real world. Let the loop sleep or wait for something, use a package written in "
        "Python for the call, or raise `turn_seconds` if the work is that long"
    )


def _read_location(process: ProgramProcess) -> str:
    """Return ` at FILE:LINE ...` from the dump that follows `DUMP_SIGNAL`, or "" if unknown."""
    return location_in(_read_dump(process))


def _read_dump(process: ProgramProcess) -> str:
    text = ""
    poll = select.poll()
    poll.register(process.channel.descriptor, select.POLLIN)
    with suppress(DisconnectedError):
        while poll.poll(_DUMP_SILENCE_MS if text else _DUMP_START_MS):
            text += process.channel.receive_text()
    return text
