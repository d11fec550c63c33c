"""How a preset shows that it is ready."""

import re
import socket
from dataclasses import dataclass


@dataclass(frozen=True)
class ReadyLine:
    """A text in the output of a server, and a request that replaces it if the log is quiet or goes to a file.

    Flags, variables and included files can all change the log, so only the first start shows which of the two applies.
    The text comes first because it needs no connection, and holds for any port and for TLS.
    """

    text: str
    port: int
    request: bytes = b""
    reply: bytes = b""
    """A pattern for the start of the reply. If it is empty, an open port is enough."""

    def __repr__(self) -> str:
        """Return the text alone, which is what a run records."""
        return repr(self.text)

    def answers(self, host: str) -> bool:
        """Tell whether the server gives the reply."""
        try:
            with socket.create_connection((host, self.port), timeout=1) as connection:
                connection.sendall(self.request)
                received = b""
                while not (found := re.match(self.reply, received, re.DOTALL)) and (data := connection.recv(4096)):
                    received += data
                return found is not None
        except OSError:
            return False
