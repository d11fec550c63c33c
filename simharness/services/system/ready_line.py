"""Detect when a preset's server, such as `sim.postgres`, is ready. `World` polls for this after each start."""

import re
import socket
from dataclasses import dataclass


@dataclass(frozen=True)
class ReadyLine:
    """The log message that a server prints when it is ready, with a network probe as a fallback.

    We prefer the message because it needs no connection, and works with any port and with TLS.
    However, the user's configuration can silence or redirect the log. If `text` does not appear
    during the first start, `World` sends `request` to `port` instead.
    """

    text: str
    port: int
    request: bytes = b""
    reply: bytes = b""
    """A regular expression for the start of the reply. If it is empty, an open port is enough."""

    def __repr__(self) -> str:
        """Return the text alone, which is what a run records."""
        return repr(self.text)

    def answers(self, host: str) -> bool:
        """Probe the server, and return whether it sends the expected reply."""
        try:
            with socket.create_connection((host, self.port), timeout=1) as connection:
                connection.sendall(self.request)
                received = b""
                while not re.match(self.reply, received, re.DOTALL):
                    data = connection.recv(4096)
                    if not data:
                        return False
                    received += data
                return True
        except OSError:
            return False
