"""The name server of a machine (RFC 1035). It knows the names of the peers, and suffers the faults of DNS."""

import struct
from typing import TYPE_CHECKING, Final

from simharness.processes.net.names import is_address, pack_address
from simharness.processes.net.socket_files import DatagramSocket
from simharness.processes.net.stream import Endpoint

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

ADDRESS: Final = Endpoint("127.0.0.53", 53)
_HEADER: Final = struct.Struct(">6H")
_ANSWER: Final = struct.Struct(">HHHIH")
_IS_ANSWER: Final = 0x8580
_SERVER_FAILURE, _NO_SUCH_NAME = 2, 3
_TYPE_ADDRESS, _TYPE_NAME = 1, 12
_QUESTION_POINTER: Final = 0xC00C
_REVERSE: Final = ".in-addr.arpa"


class NameServer:
    """Answers the queries that guests send to `ADDRESS`."""

    def __init__(self, machine: "ExecutableMachine") -> None:
        self._machine = machine

    def answer(self, client: DatagramSocket, query: bytes, target: Endpoint) -> bool:
        """Answer a datagram if it is for this server, and return whether it is."""
        if target != ADDRESS:
            return False
        labels, at = [], _HEADER.size
        while at < len(query) and query[at]:
            labels.append(query[at + 1 : at + 1 + query[at]].decode("latin-1"))
            at += 1 + query[at]
        if at + 5 > len(query):  # a server ignores what is not a query
            return True
        machine, name, kind = self._machine, ".".join(labels), int.from_bytes(query[at + 1 : at + 3], "big")
        now_ns = machine.scheduler.now_ns
        delay_ns, fails = machine.socket_faults.look_up(name, now_ns)
        records = None if fails else self._records(name, kind)
        code = _SERVER_FAILURE if fails else _NO_SUCH_NAME if records is None else 0
        reply = (
            _HEADER.pack(int.from_bytes(query[:2], "big"), _IS_ANSWER | code, 1, len(records or ()), 0, 0)
            + query[_HEADER.size : at + 5]
            + b"".join([_ANSWER.pack(_QUESTION_POINTER, kind, 1, 0, len(data)) + data for data in records or ()])
        )
        port = client.port()

        def deliver() -> None:
            port.receive(reply, ADDRESS)
            machine.virtual_files.note_change()

        if delay_ns:
            machine.scheduler.set_timer(now_ns + delay_ns, deliver)
        else:
            deliver()
        return True

    def _records(self, name: str, kind: int) -> list[bytes] | None:
        """Return the data of each answer, or None if the name does not exist."""
        names = self._machine.stack.names
        if name.endswith(_REVERSE):
            peer = names.peer_at.get(".".join(name.removesuffix(_REVERSE).split(".")[::-1]))
            if peer is None:
                return None
            labels = [bytes([len(label)]) + label for label in peer.encode().split(b".")]
            return [b"".join(labels) + b"\0"] if kind == _TYPE_NAME else []
        if is_address(name) or not names.knows(name):
            return None
        return [*map(pack_address, names.resolve(name))] if kind == _TYPE_ADDRESS else []
