"""One end of a TCP connection, without input or output (RFC 9293; congestion: RFC 5681, 6582; timeouts: RFC 6298).

Sequence numbers are unbounded integers here. Only encoded segments cut them to 32 bits. Times are nanoseconds.
"""

import errno
from enum import Enum
from typing import Final, NamedTuple

from simharness.processes.net.segments import ACK, FIN, PSH, RST, SYN, WINDOW_SHIFT, Segment, unwrap
from simharness.processes.net.tcp_options import SECOND, TcpOptions

MAX_DATA: Final = 16 * 1024
"""Bytes of data in one segment of a bulk transfer, which network cards join. It keeps the number of messages low (ruling NW1)."""
ETHERNET_DATA: Final = 1_448
MIN_DATA: Final = 536
"""Bytes of data in one segment: on Ethernet, and on a path of which nothing is known (RFC 9293 section 3.7.1)."""
FIRST_SEND_BUFFER: Final = 46_080
"""Linux starts with this send buffer on Ethernet, and lets it grow with the congestion window."""

BUFFER: Final = 256 * 1024
"""Buffer size of each direction, in bytes: unacknowledged and unsent data at the sender, unread data at the receiver."""

FIRST_TIMEOUT: Final = SECOND
MIN_TIMEOUT: Final = SECOND // 5
MAX_TIMEOUT: Final = 120 * SECOND
HANDSHAKE_RETRIES: Final = 6
"""The timeouts add up to 1 + 2 + ... + 64 = 127 s, as on Linux."""
RETRIES: Final = 15
LINGER: Final = 60 * SECOND
"""How long a finished connection still answers (TIME-WAIT), and how long a closed one waits for the other side to finish."""
_DUPLICATES: Final = 3
_TLS_BLOCK: Final = 64
_TLS_TYPES: Final = (20, 21, 22, 23)
_TLS_VERSION: Final = 3


class Endpoint(NamedTuple):
    """An address and a port."""

    address: str
    port: int


class TcpState(Enum):
    """The state of a connection. Closing is not a state: it follows from `ended` and from the unsent data."""

    CONNECTING = "SYN sent"
    ACCEPTING = "SYN received"
    OPEN = "open"
    CLOSED = "closed"


_OPEN: Final = TcpState.OPEN  # a lookup in an enum is slow


class Connection:
    """One end of a connection. The program reads and writes data; the stack passes received segments and takes outgoing ones."""

    def __init__(
        self, local: Endpoint, remote: Endpoint, first_sequence: int, *, request: Segment | None = None
    ) -> None:
        """Start to connect, or answer `request`, the SYN of the other side."""
        self.local, self.remote = local, remote
        self.state = TcpState.CONNECTING if request is None else TcpState.ACCEPTING
        self.error = 0
        """The errno for the next call of the program. `take_error` returns it."""
        self.ended = False
        """Whether the other side has sent all its data and closed its direction."""
        self.options = TcpOptions()
        self.segment_size, self.send_buffer = MAX_DATA, BUFFER
        """In bytes. The stack lowers both for a connection to another machine."""
        self.closed_first = False
        """Whether this side began to close. Only that side keeps its port in TIME-WAIT."""
        self.timer_ns: int | None = None
        self.expires_ns: int | None = None
        """When the stack may delete a finished connection."""

        self._unacknowledged = self._next = self._highest = first_sequence
        self._outgoing = bytearray()  # starts at `_unacknowledged`
        self._finishing = False  # the program has closed its writing direction
        self._finished = False  # the other side has acknowledged the end of our data
        self._abandoned = False  # the program has closed its descriptor
        self._peer_window = 0 if request is None else request.window
        self._congestion_window, self._threshold = MAX_DATA, BUFFER
        self._small_end = first_sequence  # the end of the last segment that was not full
        self._duplicates = 0
        self._recovery_end: int | None = None
        self._resend = self._probe = False
        self._is_tls = False

        self._expected = 0 if request is None else request.sequence + 1
        self._incoming = bytearray()
        self._early: dict[int, bytes] = {}
        self._peer_end: int | None = None
        self._advertised = BUFFER
        self._must_acknowledge = False
        self._replies: list[Segment] = []

        self._resend_ns: int | None = None
        self._stuck_since_ns: int | None = None  # since when data waits without any progress
        self._heard_ns = self._keepalives = 0
        self._timeout = FIRST_TIMEOUT
        self._backoff = self._retries = 0
        self._round_trip: tuple[int, int] | None = None  # smoothed value and variation
        self._timed: tuple[int, int] | None = (
            None  # the end of a segment that was sent only once, and the time of sending
        )

    # --- the program's side ------------------------------------------------------------------------------------------

    @property
    def unread(self) -> int:
        """Number of bytes that can be read without waiting."""
        return len(self._incoming)

    @property
    def unsent(self) -> int:
        """Number of bytes that the other side has not acknowledged."""
        return len(self._outgoing)

    @property
    def room(self) -> int:
        """Number of bytes that can be written without waiting."""
        return max(self._capacity() - len(self._outgoing), 0) if self.state is TcpState.OPEN else 0

    @property
    def has_room(self) -> bool:
        """Whether enough of the send buffer is free to wake a writer."""
        return self.room > self._capacity() // 3

    @property
    def progress(self) -> tuple[int, int]:
        """Two numbers that grow when something arrives, and when something is acknowledged."""
        return self._expected, self._unacknowledged

    @property
    def can_write(self) -> bool:
        """Whether the connection is open for writing."""
        return self.state is TcpState.OPEN and not self._finishing

    def is_quiet(self) -> bool:
        """Tell whether the connection is open, and has neither data nor its end to read."""
        return self.state is _OPEN and not self._incoming and not self.ended

    def read(self, size: int) -> bytes:
        """Return and remove up to `size` received bytes."""
        data = bytes(self._incoming[:size])
        del self._incoming[:size]
        if self._advertised < self._receive_buffer() // 4 and self._window() >= self._receive_buffer() // 2:
            self._must_acknowledge = True
        return data

    def peek(self, size: int) -> bytes:
        """Return up to `size` received bytes without removing them."""
        return bytes(self._incoming[:size])

    def write(self, data: bytes | memoryview) -> int:
        """Write as much of `data` as fits, and return how much."""
        if not self._outgoing and len(data) > 1:
            self._is_tls = data[0] in _TLS_TYPES and data[1] == _TLS_VERSION
        taken = data[: self.room]
        self._outgoing += taken
        return len(taken)

    def finish(self) -> None:
        """Close the writing direction. Data that was already written still arrives."""
        self.closed_first |= not self.ended
        self._finishing = True

    def close(self, *, discard: bool = False) -> None:
        """Close the connection for the program. With unread data, or with `discard`, it is reset (RFC 2525 section 2.17)."""
        self._abandoned = True
        if self.state is TcpState.CONNECTING:
            self._end(0)
        elif discard or self._incoming or self.state is TcpState.ACCEPTING:
            self.reset()
        elif self.state is TcpState.OPEN:
            self.finish()

    def reset(self) -> None:
        """Abort the connection, and send a reset to the other side."""
        if self.state in {TcpState.ACCEPTING, TcpState.OPEN}:
            self._replies.append(self._segment(self._next, RST | ACK))
            self._end(0)

    def forged_reset(self) -> Segment:
        """Return a segment that resets the other side. This side stays open."""
        return self._segment(self._highest, RST | ACK)

    def take_error(self) -> int:
        """Return the pending errno and clear it. Return 0 if there is none."""
        error, self.error = self.error, 0
        return error

    # --- the network's side ------------------------------------------------------------------------------------------

    def receive(self, segment: Segment, now_ns: int) -> None:
        """Process a received segment of this connection."""
        self._heard_ns, self._keepalives = now_ns, 0
        if self.state is TcpState.CONNECTING:
            self._receive_answer(segment, now_ns)
            return
        if self.state is TcpState.CLOSED:
            return
        sequence = unwrap(segment.sequence, self._expected)
        if segment.flags & RST:
            if self._expected <= sequence <= self._expected + BUFFER:
                self._end(errno.EPIPE if self.ended else errno.ECONNRESET)
        elif segment.flags & SYN:
            if self.state is TcpState.ACCEPTING:
                self._next = self._unacknowledged  # our answer was lost
            else:
                self._must_acknowledge = (
                    True  # a restarted machine connects again; this answer makes it reset the old connection
                )
        else:
            self._receive_acknowledgement(segment, now_ns)
            if self.state is TcpState.OPEN:
                self._receive_data(sequence, segment)
                self._note_end(now_ns)

    def lose(self) -> None:
        """End the connection as if the other side had reset it."""
        self._end(errno.ECONNRESET)

    def expire(self, now_ns: int) -> None:
        """Handle the timers that are due: resend data, probe the other side, or give up."""
        if (deadline_ns := self._user_deadline_ns()) is not None and deadline_ns <= now_ns:
            self._end(errno.ETIMEDOUT)
        elif self._resend_ns is not None and self._resend_ns <= now_ns:
            self._time_out()
        elif (keepalive_ns := self._keepalive_ns()) is not None and keepalive_ns <= now_ns:
            self._keep_alive(now_ns)

    def _user_deadline_ns(self) -> int | None:
        if self._stuck_since_ns is None or not self.options.user_timeout_ns:
            return None
        return self._stuck_since_ns + self.options.user_timeout_ns

    def _keepalive_ns(self) -> int | None:
        if self.options.keeps_alive and self.state is _OPEN and self._resend_ns is None and self.expires_ns is None:
            return self.options.next_keepalive_ns(self._heard_ns, self._keepalives)
        return None

    def _keep_alive(self, now_ns: int) -> None:
        if self.options.gives_up(now_ns - self._heard_ns, self._keepalives):
            self.reset()
            self.error = errno.ETIMEDOUT
            return
        # A probe may be late, as after a pause. The other side still gets a whole interval to answer.
        self._heard_ns += now_ns - self.options.next_keepalive_ns(self._heard_ns, self._keepalives)
        self._keepalives += 1
        self._replies.append(self._segment(self._unacknowledged - 1, ACK))  # RFC 9293 section 3.8.4

    def _time_out(self) -> None:
        self._resend_ns = None
        if self._retries == (RETRIES if self.state is TcpState.OPEN else HANDSHAKE_RETRIES):
            self._end(errno.ETIMEDOUT)
            return
        self._retries += 1
        self._backoff += 1
        self._timed = None  # Karn's rule: the acknowledgement could belong to either copy
        self._recovery_end = None
        if self._peer_window == 0 and self.state is TcpState.OPEN:
            self._probe = True
        else:
            self._threshold = max((self._highest - self._unacknowledged) // 2, 2 * MAX_DATA)
            self._congestion_window = MAX_DATA
        self._next = self._unacknowledged

    def take_segments(self, now_ns: int) -> list[Segment]:
        """Return the segments to send now.

        All writes since the last call are combined, and the segments also carry the acknowledgement.
        """
        segments, self._replies = self._replies, []
        if self.state is TcpState.CLOSED:
            return segments
        if self.state is TcpState.OPEN:
            segments += self._data_segments(now_ns)
        elif self._next == self._unacknowledged:
            segments.append(self._segment(self._next, SYN if self.state is TcpState.CONNECTING else SYN | ACK))
            self._time(self._next + 1, now_ns)
            self._next += 1
        if self._must_acknowledge and not segments:
            segments.append(self._segment(self._next, ACK))
        self._must_acknowledge = False
        self._highest = max(self._highest, self._next)
        waiting = self._next > self._unacknowledged or self._next < self._end_of_data()
        if self._resend_ns is None and waiting:
            self._resend_ns = now_ns + min(self._timeout << self._backoff, MAX_TIMEOUT)
        if self._stuck_since_ns is None and waiting:
            self._stuck_since_ns = now_ns
        timers = self._resend_ns, self._user_deadline_ns(), self._keepalive_ns()
        self.timer_ns = min([at_ns for at_ns in timers if at_ns is not None], default=None)
        return segments

    # --- sending -----------------------------------------------------------------------------------------------------

    def _capacity(self) -> int:
        return self.options.send_buffer or self.send_buffer

    def _full_size(self, waiting: int) -> int:
        """Return the size of the next segment, if so many bytes wait. The end of each write has segments of real size."""
        if waiting > MAX_DATA:
            return MAX_DATA
        return min(self._max_size(), waiting)

    def _max_size(self) -> int:
        size = min(self.segment_size, self.options.max_segment or MAX_DATA)
        # The lengths of signatures differ between runs. With whole blocks, the padding hides that.
        return max(size - size % _TLS_BLOCK, _TLS_BLOCK) if self._is_tls else size

    def _is_small(self, size: int) -> bool:
        return size + self._padding(size) < self._max_size()

    def _padding(self, size: int) -> int:
        return -size % _TLS_BLOCK if self._is_tls else 0

    def _delays_small_segment(self) -> bool:
        """Tell whether new data is held back: by a cork until a timeout, or by Nagle's algorithm after a small segment."""
        if self._next < self._highest or self._finishing:
            return False
        if self.options.is_corked:
            return not self._backoff
        return self._small_end > self._unacknowledged and not self.options.no_delay

    def _end_of_data(self) -> int:
        return self._unacknowledged + len(self._outgoing)

    def _data_segments(self, now_ns: int) -> list[Segment]:
        segments = []
        if self._resend:
            self._resend = False
            # An acknowledgement beyond `_highest` is ignored, so this segment must not end there.
            size = min(MAX_DATA, len(self._outgoing), self._highest - self._unacknowledged)
            segments.append(self._data_segment(self._unacknowledged, size))
            self._highest = max(self._highest, self._unacknowledged + size + bool(segments[-1].flags & FIN))
        end = self._end_of_data()
        edge = self._unacknowledged + max(min(self._congestion_window, self._peer_window), int(self._probe))
        self._probe = False
        while self._next < end:
            full_size = self._full_size(end - self._next)
            size = min(full_size, edge - self._next)
            if size <= 0 or (size < full_size and self._next > self._unacknowledged):
                break  # wait for an acknowledgement instead of sending small segments (RFC 9293 section 3.8.6.2.1)
            if self._is_small(size):
                if self._delays_small_segment():
                    break
                self._small_end = max(self._small_end, self._next + size)
            self._time(self._next + size, now_ns)
            segments.append(self._data_segment(self._next, size))
            self._next += size
            if segments[-1].flags & FIN:
                self._next += 1
        if self._finishing and self._next == end and not self._finished:
            segments.append(self._segment(end, FIN | ACK))
            self._next = end + 1
        return segments

    def _data_segment(self, start: int, size: int) -> Segment:
        offset = start - self._unacknowledged
        data = bytes(self._outgoing[offset : offset + size])
        last = offset + size == len(self._outgoing)
        flags = ACK | (PSH if last else 0) | (FIN if last and self._finishing else 0)
        return self._segment(start, flags, data)

    def _segment(self, sequence: int, flags: int, data: bytes = b"") -> Segment:
        self._advertised = self._window()
        padding = self._padding(len(data))
        expected = self._expected if flags & ACK else 0
        return Segment(self.local.port, self.remote.port, sequence, expected, flags, self._advertised, data, padding)

    def _time(self, end: int, now_ns: int) -> None:
        if self._timed is None and end > self._highest:
            self._timed = (end, now_ns)

    def _end(self, error: int) -> None:
        self.state, self.error, self.timer_ns = TcpState.CLOSED, error, None
        self._resend_ns = self._stuck_since_ns = None
        self._outgoing.clear()

    # --- receiving ---------------------------------------------------------------------------------------------------

    def _receive_answer(self, segment: Segment, now_ns: int) -> None:
        acknowledged = unwrap(segment.acknowledgement, self._unacknowledged)
        if segment.flags & ACK and acknowledged != self._highest:
            # The other side still has a connection from before this machine's restart.
            if not segment.flags & RST:
                self._replies.append(self._segment(acknowledged, RST))
                self._next = self._unacknowledged
        elif segment.flags & RST:
            self._end(errno.ECONNREFUSED)
        elif segment.flags & SYN and segment.flags & ACK:
            self._expected = segment.sequence + 1
            self._must_acknowledge = True
            self._open(segment, now_ns)

    def _open(self, segment: Segment, now_ns: int) -> None:
        """Open the connection, because the other side has acknowledged the SYN."""
        self.state = TcpState.OPEN
        self._peer_window = segment.window
        self._advance(1, now_ns)

    def _receive_acknowledgement(self, segment: Segment, now_ns: int) -> None:
        acknowledged = unwrap(segment.acknowledgement, self._unacknowledged)
        self._retries = 0
        if acknowledged > self._highest:
            self._must_acknowledge = True
            return
        if self.state is TcpState.ACCEPTING:
            if acknowledged > self._unacknowledged:
                self._open(segment, now_ns)
            return
        if acknowledged < self._unacknowledged:
            return
        has_reopened = self._peer_window == 0 and segment.window > 0
        self._peer_window = segment.window
        if acknowledged > self._unacknowledged:
            count = acknowledged - self._unacknowledged
            if count > len(self._outgoing):
                self._finished = True
            del self._outgoing[:count]
            self._advance(count, now_ns)
        elif self._highest > self._unacknowledged and not segment.data and not segment.flags & FIN and not has_reopened:
            self._count_duplicate()
        if has_reopened:
            self._next, self._backoff, self._resend_ns = self._unacknowledged, 0, None

    def _advance(self, count: int, now_ns: int) -> None:
        """Process an acknowledgement of `count` further sequence numbers."""
        self._unacknowledged += count
        self._next = max(self._next, self._unacknowledged)
        self._backoff = self._retries = self._duplicates = 0
        self._resend_ns = self._stuck_since_ns = None  # set again while data is unacknowledged
        if self._timed is not None and self._unacknowledged >= self._timed[0]:
            self._measure(now_ns - self._timed[1])
            self._timed = None
        if self._congestion_window < self._threshold:
            self._congestion_window += count
        else:
            self._congestion_window += MAX_DATA * count // self._congestion_window
        self.send_buffer = min(max(self.send_buffer, 2 * self._congestion_window), BUFFER)
        if self._recovery_end is not None:
            if self._unacknowledged < self._recovery_end:
                self._resend = True  # the next segment is missing too (RFC 6582)
            else:
                self._recovery_end = None

    def _count_duplicate(self) -> None:
        self._duplicates += 1
        if self._duplicates == _DUPLICATES and self._recovery_end is None:
            self._threshold = max((self._highest - self._unacknowledged) // 2, 2 * MAX_DATA)
            self._congestion_window = self._threshold
            self._recovery_end = self._highest
            self._resend, self._timed = True, None

    def _measure(self, round_trip: int) -> None:
        """Derive the timeout from a measured round trip (RFC 6298 section 2)."""
        if self._round_trip is None:
            smoothed, variation = round_trip, round_trip // 2
        else:
            smoothed, variation = self._round_trip
            variation = (3 * variation + abs(smoothed - round_trip)) // 4
            smoothed = (7 * smoothed + round_trip) // 8
        self._round_trip = smoothed, variation
        self._timeout = min(max(smoothed + 4 * variation, MIN_TIMEOUT), MAX_TIMEOUT)

    def _receive_buffer(self) -> int:
        return min(self.options.receive_buffer or BUFFER, BUFFER)

    def _window(self) -> int:
        return max(self._receive_buffer() - len(self._incoming), 0) >> WINDOW_SHIFT << WINDOW_SHIFT

    def _space(self) -> int:
        """Return how many bytes are accepted. A window that was offered stays valid if the program lowers its buffer."""
        return BUFFER - len(self._incoming) if self._advertised else self._window()

    def _receive_data(self, start: int, segment: Segment) -> None:
        end = start + len(segment.data)
        if end > start or segment.flags & FIN or start == self._expected - 1:  # the last is a keepalive probe
            self._must_acknowledge = True
        if self._abandoned and end > self._expected:
            self.reset()  # the program will not read it
            return
        if segment.flags & FIN:
            self._peer_end = end
        if start <= self._expected:
            self._accept(start, segment.data)
            while self._early and (start := min(self._early)) <= self._expected:
                self._accept(start, self._early.pop(start))
        elif end <= self._expected + self._space() and len(segment.data) > len(self._early.get(start, b"")):
            self._early[start] = segment.data
        if self._expected == self._peer_end:
            self._expected += 1
            self.ended = True

    def _accept(self, start: int, data: bytes) -> None:
        fresh = data[self._expected - start :][: self._space()]
        self._incoming += fresh
        self._expected += len(fresh)

    def _note_end(self, now_ns: int) -> None:
        if self.expires_ns is None and self._finished and (self.ended or self._abandoned):
            self.expires_ns = now_ns + LINGER
