"""Record line coverage inside a peer's Python process, and send each new arc to the tracer."""

import threading

from simharness.processes.guest import line_recorder
from simharness.processes.guest.thread_tracing import trace_function
from simharness.processes.tracer.shared.guest_script import request


def start() -> None:
    """Begin to record, if coverage is measured."""
    if (packages := request("measured_packages")) is not None:
        line_recorder.start(packages, lambda arc: request("arc", *arc))
        threading.settrace(trace_function())
