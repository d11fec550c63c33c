"""The pipes between the coordinator and a process of a live run."""

import asyncio
import socket
import sys
from contextlib import closing
from unittest.mock import Mock

import pytest

from simharness.live import node_handle
from simharness.support.child_process import ChildProcess


def test_a_process_can_write_more_errors_than_a_pipe_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    command = [sys.executable, "-S", "-c", "raise SystemExit('noise\\n' * 200_000 + 'last line')"]
    monkeypatch.setattr(node_handle, "ChildProcess", lambda _, **options: ChildProcess(command, **options))
    monkeypatch.setattr(node_handle, "encode_message", lambda _: b"")
    with closing(asyncio.new_event_loop()) as loop, socket.socket() as bound:
        ended = asyncio.Event()
        with closing(node_handle.NodeHandle(loop, Mock(), bound, lambda *_: ended.set())) as handle:
            loop.run_until_complete(asyncio.wait_for(ended.wait(), 20))
            assert handle.describe_exit() == "the process ended with 1: last line"
