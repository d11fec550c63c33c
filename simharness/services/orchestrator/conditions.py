"""Put into words why a replica does not serve: its exits, its sockets, its failed lookups and its log files."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.processes.net.names import format_endpoint, is_loopback
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.orchestrator.replica import Replica
from simharness.services.shared.commands import COMMAND_PORT
from simharness.services.shared.world_requests import Condition, GetCondition, ReplicaState
from simharness.support.units import NS_PER_S, seconds

_MAX_OUTPUT_LINES: Final = 12
_MAX_LINE_CHARS: Final = 300
_MAX_ENDPOINTS: Final = 6


def condition_of(replica: Replica, request: GetCondition, now_ns: int, paused_until_ns: int) -> Condition:
    """Answer a request."""
    shift_ns = request.now_ns - now_ns
    since_ns = request.since_ns - shift_ns
    outage = _describe_outage(replica, since_ns, now_ns)
    has_exited = outage and replica.exits and replica.state is not ReplicaState.STOPPING
    lines = replica.exits[-1].lines if has_exited else ()
    output = [replica.output[index][:_MAX_LINE_CHARS] for index in lines[-_MAX_OUTPUT_LINES:]]
    replies_ns = [at_ns + shift_ns for at_ns in replica.replies_ns if at_ns >= since_ns]
    is_paused = paused_until_ns > now_ns
    return Condition("is paused" if is_paused else outage, output, _describe_sockets(replica), replies_ns)


def _describe_outage(replica: Replica, since_ns: int, now_ns: int) -> str:
    recent = [end for end in replica.exits if end.at_ns >= since_ns]
    if replica.state is ReplicaState.STOPPING:
        return f"has not exited {(now_ns - replica.shutdowns[-1].start) // NS_PER_S} s after its stop signal"
    if len(recent) > 1:
        *_, previous, last = recent
        if now_ns - last.at_ns <= 2 * (last.at_ns - previous.at_ns):  # the next exit is due
            return f"is in a crash loop, and has exited {len(recent)} times ({last.cause})"
    if replica.state is ReplicaState.RUNNING:
        return ""
    if replica.exits and replica.exits[-1].at_ns >= replica.started_ns:
        return f"has been down since its exit at {seconds(replica.exits[-1].at_ns)} ({replica.exits[-1].cause})"
    return "is powered off"


def _describe_sockets(replica: Replica) -> str:
    host = replica.host
    has_closed = bool(host.last_listening) and not (host.listening and host.is_running)
    endpoints = [
        format_endpoint(address, port) + (" (other peers cannot reach that)" if is_loopback(address) else "")
        for address, port in host.last_listening
        if port != COMMAND_PORT
    ]
    more = f" and {len(endpoints) - _MAX_ENDPOINTS} more" if len(endpoints) > _MAX_ENDPOINTS else ""
    places = ", ".join(endpoints[:_MAX_ENDPOINTS]) + more
    return f"{'no longer listens' if has_closed else 'listens'} on {places or 'no TCP port'}"


def start_notes(peers: Sequence[str], replicas: Mapping[str, Replica]) -> list[str]:
    """Return lines about some peers whose start has failed. Their output is reported elsewhere."""
    lines = []
    for peer in peers:
        replica = replicas[peer]
        lines.append(f"{peer} {_describe_sockets(replica)}")
        if names := replica.host.unknown_names:
            lines.append(f"{peer} has looked up unknown names: {', '.join(names)}. The hosts are {', '.join(replicas)}")
        for path, last_lines in replica.host.log_files().items():
            lines += [f"{peer}'s file {path} ends with:", *[f"  {line[:_MAX_LINE_CHARS]}" for line in last_lines]]
    return lines


def with_localhost_advice(failure: Mapping[str, Any], peer: str, replicas: Mapping[str, Replica]) -> Mapping[str, Any]:
    """Add `advice` to a failure event of `peer` if `localhost` has refused it at a port on which another peer listens.

    Each peer is a machine of its own, which new users often miss.
    """
    for port in replicas[peer].host.refused_local_ports:
        if _listens_on(replicas[peer], port):  # it has only connected to itself too early
            continue
        for other, replica in replicas.items():
            if _listens_on(replica, port):
                advice = f"localhost:{port} refused a connection, but {other} listens on that port. Connect to `{other}:{port}`"
                if peer == TEST_PEER:
                    advice += f", or pass `ports=[{port}]` to that service"
                return {**failure, "advice": advice}
    return failure


def _listens_on(replica: Replica, port: int) -> bool:
    return replica.host is not None and any(port == open_port for _, open_port in replica.host.listening)
