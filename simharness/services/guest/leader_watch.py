"""Ask the user's function for the leader while the body of a `world.faults` block runs.

The function talks to the services, so it must run in the test peer. Each new answer is recorded as a
`LeaderNamed` event, from which the search learns whom to hit. A replay asks too, so it has the same traffic.
"""

import asyncio
import threading
from collections.abc import Callable, Collection
from inspect import isawaitable
from typing import Any, Final

from simharness.processes.guest.outage_errors import is_outage_error
from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import LEADER_NAMED
from simharness.services.guest.peer_channel import record
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown

_POLL_SECONDS: Final = 0.5
_WHERE: Final = "world.faults(leader)"


class LeaderWatch:
    """Call `ask_first` before the faults begin, then `start`, and `stop` when the workload has ended.

    Args:
        function: Returns the name of the leader, or None. It may be async if `loop` is set.
        replicas: The names that it may return.
    """

    def __init__(self, function: Callable[[], Any], replicas: Collection[str]) -> None:
        if not callable(function):
            raise ArgumentError(_WHERE, f"must be a function that returns the leader's name, not {shown(function)}")
        self._function = function
        self._replicas = replicas
        self.loop: asyncio.AbstractEventLoop | None = None
        """The event loop of an `async with` block. The methods of this class then run in other threads."""
        self._leader: str | None = None
        self._is_stopped = False
        self.mistake: ArgumentError | None = None
        """Set if the function has returned something other than the name of a replica during the faults."""

    def ask_first(self) -> None:
        """Ask a healthy system, so that a mistake in the function is not taken for the effect of a fault."""
        try:
            self._ask()
        except Exception as error:
            if not is_outage_error(error):
                raise

    def start(self) -> None:
        """Keep asking in a thread, which must not keep the test from ending if the function blocks."""
        threading.Thread(target=self._poll, name="leader", daemon=True).start()

    def stop(self) -> None:
        """Stop asking."""
        self._is_stopped = True

    def _poll(self) -> None:
        sleep(_POLL_SECONDS)
        while not self._is_stopped:
            try:
                self._ask()
            except ArgumentError as mistake:
                self.mistake = mistake
            except Exception:  # noqa: BLE001, S110  # during an election, members answer in unusual ways or not at all
                pass
            sleep(_POLL_SECONDS)

    def _ask(self) -> None:
        leader = self._function()
        if isawaitable(leader):
            leader = self._wait_for(leader)
        if leader is None or leader == self._leader or self._is_stopped:
            return
        if not isinstance(leader, str) or leader not in self._replicas:
            raise ArgumentError(_WHERE, f"returned {shown(leader)}; return None or one of {', '.join(self._replicas)}")
        self._leader = leader
        record(LEADER_NAMED, leader=leader)

    def _wait_for(self, answer: Any) -> Any:
        if self.loop is None:
            getattr(answer, "close", lambda: None)()
            raise ArgumentError(_WHERE, "is async, so write `async with world.faults(...)`")
        return asyncio.run_coroutine_threadsafe(asyncio.wait_for(answer, None), self.loop).result()
