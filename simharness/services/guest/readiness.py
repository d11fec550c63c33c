"""Start the services of a test, and wait until they are ready or have shut down. This code runs in the test peer."""

import socket
import time
from collections.abc import Iterable, Sequence
from ipaddress import ip_address
from typing import Final, NoReturn

from simharness.processes.guest.unmocked import sleep
from simharness.processes.net.names import ANY6, format_endpoint
from simharness.processes.shared.service_events import SERVICE_READY
from simharness.services.faults.long_faults import MAX_SHUTDOWN_NS
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.peer_channel import call, record
from simharness.services.shared.commands import COMMAND_PORT
from simharness.services.shared.world_requests import (
    Condition,
    GetCondition,
    GetExtraTime,
    GetOutput,
    GetStartNotes,
    GetStatus,
    ReplicaState,
    ReplicaStatus,
    StartPeer,
)
from simharness.services.system.definitions import Service, ServiceSystem
from simharness.services.system.ready_line import ReadyLine
from simharness.support.units import NS_PER_S

OUTPUT_LINES_IN_ERROR: Final = 15
_QUIET_SECONDS: Final = 10
"""How long a preset's first start waits for its `ReadyLine` before probing the server's port."""
_LOADING_SECONDS: Final = 0.25
"""How long startup waits for a busy server to go idle, which some never do. It allows 250,000 system
calls."""


def extra_seconds(elapsed: float) -> float:
    """Return how much long faults add to a limit that began `elapsed` seconds ago."""
    return int(call(GetExtraTime(round(elapsed * NS_PER_S)))) / NS_PER_S


def fetch_condition(peer: str, seconds: float) -> Condition:
    """Return the condition of a peer during the last `seconds`."""
    now_ns = time.monotonic_ns()
    condition: Condition = call(GetCondition(peer, now_ns - round(seconds * NS_PER_S), now_ns), Condition)
    return condition


class ServiceNotReadyError(Exception):
    """A service has not become ready. The message has its output."""


class Readiness:
    """Applies the option `ready` of each service, for one run."""

    def __init__(self, system: ServiceSystem) -> None:
        self._system = system
        self._needs_probe: dict[str, bool] = {}
        """For each preset peer that has been ready: whether it stayed silent and had to be probed."""

    def start_all(self) -> None:
        """Start the services in dependency order, and wait until all are ready."""
        waiting = dict(self._system.by_peer)
        ready = list[str]()
        while waiting:
            due = [peer for peer, service in waiting.items() if self._peers_before(service).issubset(ready)]
            for peer in due:
                del waiting[peer]
                call(StartPeer(peer))
            self.wait_for(due)
            ready += due
        for peer in [peer for peer in ready if isinstance(self._system.by_peer[peer].ready, int)]:
            # Servers such as gunicorn open their port before they load the application. Wait for
            # the loading too, so that it becomes part of the startup that examples share.
            for pause in growing_pauses(_LOADING_SECONDS, first=0.005):
                if not call(GetStatus(peer, ""), ReplicaStatus).is_computing:
                    break
                sleep(pause)

    def _peers_before(self, service: Service) -> set[str]:
        return {peer for name in service.after for peer in self._system.peers(name)}

    def wait_for(self, peers: Iterable[str]) -> None:
        """Wait until peers are ready.

        Raises:
            ServiceNotReadyError: If one is not ready in time, or has ended.
        """
        waited = 0.0  # for all peers, because they start together
        for peer in peers:
            service = self._system.by_peer[peer]
            pauses = growing_pauses(service.ready_seconds, extra_seconds, first=0.005)
            probe_after = min(_QUIET_SECONDS, service.ready_seconds / 2)
            while reason := self._why_not_ready(peer, is_late=waited >= probe_after) or self._why_no_commands(peer):
                pause = next(pauses, None)
                if pause is None:
                    if not self.is_stopping(peer) and (outage := fetch_condition(peer, service.ready_seconds).outage):
                        reason += f"; it {outage}"
                    self._raise_not_ready(peer, f"is not ready after {service.ready_seconds} s: {reason}")
                sleep(pause)
                waited += pause
            record(SERVICE_READY, service=peer)

    def is_stopping(self, peer: str) -> bool:
        """Tell whether a peer has got its stop signal, and has not exited yet."""
        return call(GetStatus(peer, ""), ReplicaStatus).state is ReplicaState.STOPPING

    def wait_for_shutdown(self, peer: str) -> None:
        """Wait until a peer's shutdown is over, if one is in progress.

        Raises:
            ServiceNotReadyError: If the shutdown hangs.
        """
        pauses = growing_pauses(MAX_SHUTDOWN_NS / NS_PER_S, extra_seconds, first=0.005)
        while self.is_stopping(peer):
            pause = next(pauses, None)
            if pause is None:
                self._raise_not_ready(peer, "has not exited after its stop signal")
            sleep(pause)

    def _why_not_ready(self, peer: str, *, is_late: bool) -> str | None:
        """Return why a peer is not ready yet, or None if it is. Raise if it has ended for good."""
        ready = self._system.by_peer[peer].ready
        text = ready.text if isinstance(ready, ReadyLine) else ready
        status = call(GetStatus(peer, text if isinstance(text, str) else ""), ReplicaStatus)
        may_exit = ready is None or (isinstance(text, str) and status.has_printed)  # a job, such as a migration
        if status.state is ReplicaState.FAILED or (status.state is ReplicaState.EXITED and not may_exit):
            self._raise_not_ready(peer, "has ended")
        if status.state in (ReplicaState.WAITING, ReplicaState.DOWN):
            return "it is not running"
        if status.state is ReplicaState.STOPPING:
            return "it has got its stop signal, and has not ended"

        if isinstance(ready, ReadyLine):
            return self._why_preset_not_ready(peer, ready, status, is_late=is_late)
        if isinstance(ready, str):
            return None if status.has_printed else f"it has not printed {ready!r}"
        try:
            if isinstance(ready, int):
                socket.create_connection((peer, ready), timeout=1).close()
            elif ready is not None and not ready(peer):
                return "its function `ready` returns a false value"
        except Exception as error:  # noqa: BLE001  # a user's function may raise anything
            reason = why_closed(ready, status.listening) if isinstance(ready, int) else None
            return reason or f"{type(error).__name__}: {error}"
        return None

    def _why_no_commands(self, peer: str) -> str | None:
        """Return why a peer cannot run its `commands` yet, or None if it can or has none."""
        if not self._system.by_peer[peer].commands:
            return None
        if call(GetStatus(peer, ""), ReplicaStatus).state is ReplicaState.EXITED:
            self._raise_not_ready(peer, "has ended, so it cannot run its `commands`. Move its main command to `setup`")
        try:
            socket.create_connection((peer, COMMAND_PORT), timeout=1).close()
        except OSError as error:
            return f"its command server does not answer: {error}"
        return None

    def _why_preset_not_ready(self, peer: str, ready: ReadyLine, status: ReplicaStatus, *, is_late: bool) -> str | None:
        # On the first start, probe only once the line is overdue. Later, repeat what worked before.
        should_probe = self._needs_probe.get(peer, is_late)
        if status.has_printed or (should_probe and ready.answers(peer)):
            self._needs_probe[peer] = not status.has_printed
            return None
        reason = f"it has not printed {ready!r}"
        if not should_probe:
            return reason
        reason += f" or answered on port {ready.port}"
        if any(port == ready.port for _, port in status.listening):
            return why_closed(ready.port, status.listening) or reason
        return f"{reason}. For another port, pass `ready`"

    def _raise_not_ready(self, peer: str, reason: str) -> NoReturn:
        lines = [f"  {line}" for line in call(GetOutput(peer), list[str])[-OUTPUT_LINES_IN_ERROR:]]
        output = ["Its last output:", *lines] if lines else ["It has no output."]
        raise ServiceNotReadyError("\n".join([f"{peer} {reason}", *call(GetStartNotes(peer), list[str]), *output]))


def why_closed(port: int, listening: Sequence[tuple[str, int]]) -> str | None:
    """Return why other peers cannot connect to `port`, or None if they can. `listening` has addresses and ports."""
    addresses = [address for address, number in listening if number == port]
    if any(address != ANY6 and not ip_address(address).is_loopback for address in addresses):
        return None
    if addresses:
        return (
            f"it listens on {format_endpoint(addresses[0], port)}, which other peers cannot reach. Bind 0.0.0.0:{port}"
        )
    others = [format_endpoint(address, number) for address, number in listening if number != COMMAND_PORT]
    if others:
        return f"it listens on {', '.join(others)}, not on port {port}. Correct `ready` or the service"
    return f"it listens on no TCP port. Does it bind 0.0.0.0:{port}?"
