"""A signal ends a command, wherever it arrives."""

import signal
import sys
import threading

import pytest

from simharness.support.process_state import ended_by_signals


class Interrupted:
    def __del__(self) -> None:
        signal.raise_signal(signal.SIGTERM)


def work() -> None:
    """Stands for the rest of the command."""


def test_a_signal_during_a_destructor_is_not_lost() -> None:
    with ended_by_signals(), pytest.raises(KeyboardInterrupt):  # noqa: PT012  # the second statement raises
        Interrupted()
        work()


def test_two_signals_at_once_are_one_interrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python reports an error if the second one has arrived, and is then ignored."""
    both, dropped = (signal.SIGINT, signal.SIGTERM), []
    monkeypatch.setattr(sys, "unraisablehook", dropped.append)
    with ended_by_signals():
        signal.pthread_sigmask(signal.SIG_BLOCK, both)
        for number in both:
            signal.pthread_kill(threading.get_ident(), number)
        with pytest.raises(KeyboardInterrupt):
            signal.pthread_sigmask(signal.SIG_UNBLOCK, both)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, both)  # Python calls the handler of the second one
    assert dropped == []
