"""A signal ends a command, wherever it arrives."""

import signal

import pytest

from simharness.core.signals import ended_by_signals


class Interrupted:
    def __del__(self) -> None:
        signal.raise_signal(signal.SIGTERM)


def work() -> None:
    """Stands for the rest of the command."""


def test_a_signal_during_a_destructor_is_not_lost() -> None:
    with ended_by_signals(), pytest.raises(KeyboardInterrupt):  # noqa: PT012  # the second statement raises
        Interrupted()
        work()
