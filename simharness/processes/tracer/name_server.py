"""A minimal DNS server (RFC 1035) that resolves the names of peers.

Each machine's `/etc/resolv.conf` points to `ADDRESS`. The socket handlers offer outgoing datagrams
to `NameServer.answer`, so queries never reach the simulated network. DNS faults can delay a lookup
or make it fail.
"""

import struct
from functools import partial
from typing import Final, NamedTuple

from simharness.processes.net.bound_ports import ReceivedDatagram
from simharness.processes.net.names import LOOPBACK, HostNames, is_address, pack_address
from simharness.processes.net.socket_faults import SocketFaults
from simharness.processes.net.socket_files import DatagramSocket
from simharness.processes.net.stream import Endpoint
from simharness.processes.tracer.threads import Scheduler

ADDRESS: Final = Endpoint("127.0.0.53", 53)
_HEADER: Final = struct.Struct(">6H")
"""The id, the flags, and the counts of questions, answers, authority records and additional records."""
_QUESTION_END: Final = struct.Struct(">xHH")
"""The zero byte that ends the name, the record type and the class."""
_ANSWER: Final = struct.Struct(">HHHIH")
"""The name, record type, class, time to live and data length."""
_RESPONSE_FLAGS: Final = 0x8580
"""An authoritative response, with recursion desired and available."""
_NO_ERROR: Final = 0
_SERVER_FAILURE: Final = 2
_NO_SUCH_NAME: Final = 3
_TYPE_A: Final = 1
_TYPE_PTR: Final = 12
_CLASS_INTERNET: Final = 1
_QUESTION_POINTER: Final = 0xC00C
"""A compressed name that refers to the name in the question."""
_REVERSE_SUFFIX: Final = ".in-addr.arpa"


class _Question(NamedTuple):
    query_id: int
    name: str
    record_type: int
    encoded: bytes


def _parse_question(query: bytes) -> _Question | None:
    """Return the first question of a query, or None if the datagram is too short."""
    labels = []
    offset = _HEADER.size
    while offset < len(query) and query[offset]:
        label_end = offset + 1 + query[offset]  # Each label starts with its length.
        labels.append(query[offset + 1 : label_end].decode("latin-1"))
        offset = label_end
    end = offset + _QUESTION_END.size
    if end > len(query):
        return None
    query_id, *_ = _HEADER.unpack_from(query)
    record_type, _class = _QUESTION_END.unpack_from(query, offset)
    return _Question(query_id, ".".join(labels), record_type, query[_HEADER.size : end])


def _encode_reply(question: _Question, code: int, records: list[bytes]) -> bytes:
    reply = _HEADER.pack(question.query_id, _RESPONSE_FLAGS | code, 1, len(records), 0, 0) + question.encoded
    for data in records:
        reply += _ANSWER.pack(_QUESTION_POINTER, question.record_type, _CLASS_INTERNET, 0, len(data)) + data
    return reply


class NameServer:
    """Answers the queries that guests send to `ADDRESS`."""

    def __init__(self, scheduler: Scheduler, names: HostNames, faults: SocketFaults) -> None:
        self._scheduler = scheduler
        self._names = names
        self._faults = faults

    def answer(self, client: DatagramSocket, query: bytes, target: Endpoint) -> bool:
        """If a datagram is addressed to this server, handle it and return True."""
        if target != ADDRESS:
            return False
        question = _parse_question(query)
        if question is None:
            return True
        now_ns = self._scheduler.now_ns
        delay_ns, fails = self._faults.look_up(question.name, now_ns)
        if fails:
            reply = _encode_reply(question, _SERVER_FAILURE, [])
        elif (records := self._records(question.name, question.record_type)) is None:
            reply = _encode_reply(question, _NO_SUCH_NAME, [])
        else:
            reply = _encode_reply(question, _NO_ERROR, records)
        datagram = ReceivedDatagram(reply, ADDRESS, local_address=LOOPBACK, destination=LOOPBACK)
        deliver = partial(client.port().receive, datagram)
        if delay_ns:
            self._scheduler.set_timer(now_ns + delay_ns, deliver)
        else:
            deliver()
        return True

    def _records(self, name: str, record_type: int) -> list[bytes] | None:
        """Return the data of each answer, or None if the name does not exist."""
        names = self._names
        if name.endswith(_REVERSE_SUFFIX):
            octets = name.removesuffix(_REVERSE_SUFFIX).split(".")
            peer = names.peer_at.get(".".join(reversed(octets)))
            if peer is None:
                return None
            labels = [bytes([len(label)]) + label for label in peer.encode().split(b".")]
            return [b"".join(labels) + b"\0"] if record_type == _TYPE_PTR else []
        if is_address(name) or not names.knows(name):
            names.note_unknown(name)
            return None
        return [*map(pack_address, names.resolve(name))] if record_type == _TYPE_A else []
