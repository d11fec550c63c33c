"""Make the processes of a machine print the stacks of their threads, by the means of their runtimes.

Each runtime has a signal for that. It ends a Go program, so the run must not continue afterwards.
"""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from simharness.processes.shared.process_protocol import StackDump
from simharness.processes.shared.stack_dump import with_tasks
from simharness.processes.tracer import signals
from simharness.processes.tracer.dispatcher import Dispatcher
from simharness.processes.tracer.go_runtime import GO_SECTION
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.python_inspections import Inspections
from simharness.processes.tracer.shared.guest_script import DUMP_ALL_THREADS
from simharness.processes.tracer.symbols import has_section
from simharness.processes.tracer.threads import Process, signal_bit

_Runtime = Literal["go", "jvm", "python"]
_SIGNALS: Final[dict[_Runtime, int]] = {
    "go": signal.SIGABRT,  # Go treats it like SIGQUIT, which some servers take for their stop signal
    "jvm": signal.SIGQUIT,
    "python": DUMP_ALL_THREADS,
}
_STEP_NS: Final = 50_000_000
_MAX_STEPS: Final = 40


def describe_waits(process: Process) -> list[str]:
    """Return the system call in which each thread of a process waits."""
    return [f"{process.name} in {'a spin' if thread.spin else thread.call_name}" for thread in process.threads]


def dump_stacks(machine: Machine, dispatcher: Dispatcher, inspections: Inspections) -> tuple[StackDump, ...]:
    """Return a dump for each process of the peer's command. One that gives no stacks has its system calls instead."""
    processes = machine.outcome.processes()
    waits = {process: "".join(f"{line}\n" for line in describe_waits(process)) for process in processes}
    runtimes = {process: runtime for process in processes if (runtime := _runtime_of(process))}
    machine.may_stall = False
    for process, runtime in runtimes.items():
        process.stack_dump = bytearray()
        signals.send(process.threads[0], _SIGNALS[runtime])
    _run_until_written(dispatcher, machine.scheduler.now_ns, list(runtimes))

    places = inspections.inspect("end", [process for process in runtimes if process.is_warm])
    dumps = []
    for process in processes:
        if not process.stack_dump:
            dumps.append(StackDump(process.name, "", waits[process]))
            continue
        text = process.stack_dump.decode(errors="replace")
        if runtimes[process] == "python":
            text = with_tasks(text, places.get(process, ()))
        dumps.append(StackDump(process.name, runtimes[process], text))
    return tuple(dumps)


def _runtime_of(process: Process) -> _Runtime | None:
    runtime: _Runtime | None = None
    with suppress(OSError):  # it may have forbidden access to its memory
        if process.is_warm:
            runtime = "python"
        elif has_section(Path(f"/proc/{process.pid}/exe"), GO_SECTION):
            runtime = "go"
        elif b"/libjvm.so" in process.read_file("maps"):
            runtime = "jvm"
    if runtime is None or not process.threads[0].signal_masks().caught & signal_bit(_SIGNALS[runtime]):
        return None  # for example, `java -Xrs`
    return runtime


def _run_until_written(dispatcher: Dispatcher, start_ns: int, processes: list[Process]) -> None:
    """Run the machine alone, until each dump has begun and has stopped growing."""
    sizes: list[int] = []
    for step in range(1, _MAX_STEPS + 1):
        earlier_sizes = sizes
        sizes = [len(process.stack_dump or b"") for process in processes]
        if all(sizes) and sizes == earlier_sizes:
            return
        dispatcher.run(start_ns + step * _STEP_NS)
