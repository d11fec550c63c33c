"""The socket options that change how a TCP connection works, with the defaults of Linux (tcp(7))."""

from typing import Final, NamedTuple

SECOND: Final = 1_000_000_000


class TcpOptions(NamedTuple):
    """The options of one connection. A size or a timeout of 0 is not set."""

    send_buffer: int = 0
    receive_buffer: int = 0
    max_segment: int = 0
    no_delay: bool = False
    is_corked: bool = False
    user_timeout_ns: int = 0
    keeps_alive: bool = False
    keepalive_idle_ns: int = 7_200 * SECOND
    keepalive_interval_ns: int = 75 * SECOND
    keepalive_probes: int = 9

    def next_keepalive_ns(self, heard_ns: int, probes: int) -> int:
        """Return when the next probe is due, if the last segment arrived at `heard_ns` and `probes` were sent since."""
        return heard_ns + self.keepalive_idle_ns + probes * self.keepalive_interval_ns

    def gives_up(self, silent_ns: int, probes: int) -> bool:
        """Tell whether a connection ends in place of its next probe. The user timeout replaces the number of probes."""
        if self.user_timeout_ns:
            return probes > 0 and silent_ns >= self.user_timeout_ns
        return probes >= self.keepalive_probes
