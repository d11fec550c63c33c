"""The socket options that change how a TCP connection works, with the defaults of Linux (tcp(7)).

`socket_options.py` builds them from what a program has set, and `stream.py` applies them.
"""

from typing import Final, NamedTuple

SECOND: Final = 1_000_000_000


class TcpOptions(NamedTuple):
    """The options of one connection. Sizes are in bytes. A size or a timeout of 0 means "not set"."""

    send_buffer: int = 0  # SO_SNDBUF
    receive_buffer: int = 0  # SO_RCVBUF
    max_segment: int = 0  # TCP_MAXSEG
    no_delay: bool = False  # TCP_NODELAY
    is_corked: bool = False  # TCP_CORK
    user_timeout_ns: int = 0  # TCP_USER_TIMEOUT
    keeps_alive: bool = False  # SO_KEEPALIVE
    keepalive_idle_ns: int = 7_200 * SECOND  # TCP_KEEPIDLE
    keepalive_interval_ns: int = 75 * SECOND  # TCP_KEEPINTVL
    keepalive_probes: int = 9  # TCP_KEEPCNT

    def next_keepalive_ns(self, heard_ns: int, probes: int) -> int:
        """Return when the next probe is due, if the last segment arrived at `heard_ns` and `probes` were sent since."""
        return heard_ns + self.keepalive_idle_ns + probes * self.keepalive_interval_ns

    def gives_up(self, silent_ns: int, probes: int) -> bool:
        """Return whether to abort instead of sending another probe. A user timeout overrides the probe limit."""
        if self.user_timeout_ns:
            return probes > 0 and silent_ns >= self.user_timeout_ns
        return probes >= self.keepalive_probes
